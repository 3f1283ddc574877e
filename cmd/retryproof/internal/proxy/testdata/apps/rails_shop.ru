# A Rails application with cookie sessions and CSRF protection, and no knowledge of retries.
require "rails"
require "action_controller/railtie"

class Shop < Rails::Application
  config.load_defaults 6.1
  config.root = ENV.fetch("STATE")
  config.eager_load = false
  config.secret_key_base = "test" * 16
  config.logger = Logger.new($stderr, level: :warn)
  config.session_store :cookie_store, key: "_shop_session"
end

ORDERS = ENV.fetch("ORDERS")

class OrdersController < ActionController::Base
  protect_from_forgery with: :exception

  def new
    session[:user] ||= params[:user]
    render plain: form_authenticity_token
  end

  def me = render(json: { id: session[:user] })

  def create
    order = { id: SecureRandom.uuid, item: params[:item] }
    File.write(ORDERS, "#{order.to_json}\n", mode: "a")
    session[:last_order] = order[:id]
    redirect_to "/orders/#{order[:id]}"
  end
end

Shop.initialize!
Shop.routes.draw do
  resources :orders, only: %i[new create]
  get "me" => "orders#me"
end
run Shop
