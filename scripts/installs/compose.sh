# deploy/compose.yml, for scripts/installs.sh: a copy of it, as a project of its own whose volumes are removed afterwards.
# shellcheck shell=bash disable=SC2034,SC2154 # the variables are those of installs.sh

processor=$api
compose() { IMAGE=retryproof-installs:$version docker compose --project-name retryproof-installs --file "$dir/deploy/compose.yml" --file "$dir/more.yml" --progress quiet "$@"; }

prepare() {
  "$old/scripts/build.sh" --image retryproof-installs:old "linux/$(go env GOARCH)"
  scripts/build.sh --image retryproof-installs:new "linux/$(go env GOARCH)"
}

start() {
  cp -r deploy "$dir"
  withdraw
  # shellcheck disable=SC2016 # Compose fills it in
  echo 'services: {retryproof: {image: "${IMAGE}", environment: [STRIPE_API_KEY]}}' >"$dir/more.yml" # with the key its charges can be listed
  version=old
  compose up --detach --wait
}

crash() { compose kill && compose up --detach --wait; } # the database and the queue too
upgrade() { version=new && compose up --detach --wait --force-recreate --no-deps retryproof; }
withdraw() { cp "$dir/tokens.json" "$dir/deploy/tokens/buyers.json"; }
audit() { compose exec -T retryproof /retryproof audit --format json; }
logs() { compose logs retryproof; }
stop() { [[ -z ${version:-} ]] || compose down --volumes; }
