"""A shop that takes payments with `retryproof-payments serve`.

See https://github.com/retryproof/retryproof/blob/main/docs/payments/first-payment.md.

    GET  /          the checkout page of a new order
    POST /checkout  {"order": "1", "item": "tea", "buyer": "ann", "confirmation_token": "ctoken_…"}
    POST /status    {"order": "1"}, with the confirmation_token of the last attempt if there was one
    POST /cancel    like /status, but first stops a payment that has not finished
    POST /refund    {"order": "1", "amount": 500, "request": "r1"}
    POST /webhooks  called by the payment service
    GET  /books     the shipments, the events received and the balance

It has no sign-in, so it listens only on loopback.
"""

import json
import os
import re
import secrets
import sqlite3
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from string import Template

from standardwebhooks import Webhook, WebhookVerificationError

PRICES = {"tea": 3000, "cup": 1200}  # in cents; never taken from the browser

STATIC = Path(__file__).parent / "static"
ASSETS = {"/checkout.css": "text/css", "/checkout.js": "text/javascript", "/emulator.js": "text/javascript"}

# Stripe.js must be of the service's API release: later ones reject paymentMethodTypes.
PUBLISHABLE_KEY = os.environ.get("STRIPE_PUBLISHABLE_KEY", "")
STRIPE_JS = "https://js.stripe.com/dahlia/stripe.js" if PUBLISHABLE_KEY else "/emulator.js"

# How each webhook changes the balance. The other types move no money.
SIGNS = {
    "payment.succeeded": 1,
    "payment.corrected": 1,
    "payment.reversed": -1,
    "payment.refunded": -1,
    "payment.disputed": -1,
    "payment.dispute_reversed": 1,
    "refund.reversed": 1,
}

webhook = Webhook(os.environ["WEBHOOK_SECRET"])
lock = threading.Lock()  # the threads share one connection
db = sqlite3.connect(os.environ.get("SHOP_DB", "shop.db"), check_same_thread=False)
db.executescript("""
    CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, buyer TEXT, amount INTEGER);
    CREATE TABLE IF NOT EXISTS events (id TEXT PRIMARY KEY, type TEXT, change INTEGER);
    CREATE TABLE IF NOT EXISTS shipments (order_id TEXT, payment_id TEXT);
""")


class BadField(Exception):
    """The request's field of this name is missing or invalid."""


class Unknown(Exception):
    """The payment service has no result yet. This is never a failure: the card may be charged."""


def field(form, name, pattern=r"[\w-]{1,100}"):
    value = form.get(name)
    if not isinstance(value, str) or not re.fullmatch(pattern, value, re.ASCII):
        raise BadField(name)
    return value


def token_of(form):
    return field(form, "confirmation_token", r"ctoken_\w{1,190}")


def call(path, key=None, body=None, tries=1):
    """Calls the payment service, and retries with the same key until there is a result."""
    headers = {"Authorization": "Bearer " + os.environ["PAYMENTS_TOKEN"]}
    if key:
        headers.update({"Idempotency-Key": key, "Content-Type": "application/json"})
    data = json.dumps(body).encode() if body is not None else None
    request = urllib.request.Request(os.environ["PAYMENTS_URL"] + path, data, headers)

    for attempt in range(tries):
        if attempt:
            time.sleep(1)
        try:
            try:
                response = urllib.request.urlopen(request, timeout=10)
            except urllib.error.HTTPError as error:
                response = error
            with response:
                status, result = response.status, json.load(response)

            running = result.get("state") == "PROCESSING" or result.get("code") == "in-progress"
            if status < 500 and not running:
                return status, result
        except (OSError, HTTPException, ValueError):
            pass  # the request may have taken effect

    raise Unknown


def checkout(form):
    order, token = field(form, "order"), token_of(form)
    row = (order, field(form, "buyer"), PRICES[field(form, "item", "|".join(PRICES))])
    with lock, db:
        db.execute("INSERT OR IGNORE INTO orders VALUES (?, ?, ?)", row)
        buyer, amount = db.execute("SELECT buyer, amount FROM orders WHERE id = ?", (order,)).fetchone()

    request = {
        "order_id": order,
        "buyer": buyer,
        "amount": amount,
        "currency": "USD",
        "description": f"Order {order}",
        "confirmation_token": token,
    }

    # Each attempt has a new token and each retry the same one, so the token is the idempotency key.
    # The service lets only one attempt at a time pay for an order.
    status, payment = call("/payments", token, request, tries=60)
    if payment.get("code") == "state-changed":
        other = live_payment(order)
        if other.get("state") == "REQUIRES_ACTION":  # the buyer has left that challenge for this card
            call(f"/payments/{other['id']}/cancel", body={}, tries=60)
            return call("/payments", token, request, tries=60)
    return status, payment


def payments_of(order):
    query = {"order_id": order}
    while True:
        status, page = call("/payments?" + urllib.parse.urlencode(query), tries=5)
        if status != 200:
            raise Unknown
        yield from page["payments"]
        if "next_cursor" not in page:
            return
        query["cursor"] = page["next_cursor"]


def live_payment(order):
    """Returns the payment that has paid for the order or still may, or {} if there is none."""
    for payment in payments_of(order):
        if payment["state"] not in ("FAILED", "VOID") and payment.get("refunded", 0) < payment["amount"]:
            return payment
    return {}


def resolve(token):
    """Returns an attempt's payment. If its request has not arrived, it is VOID and can never charge."""
    status, payment = call("/payments/resolve", token, {})
    if status not in (200, 202):
        raise Unknown
    return payment


def order_status(form):
    """Returns the order's live payment, or else why the buyer's last attempt did not pay."""
    order = field(form, "order")
    attempt = resolve(token_of(form)) if form.get("confirmation_token") else {}

    live = live_payment(order)  # it may come from another tab
    if live.get("state") == "REQUIRES_ACTION":
        return 200, resolve(live["payment_method"])  # checks with Stripe, and adds the client_secret
    if live:
        return 200, live
    if attempt.get("state") in ("FAILED", "VOID"):
        return 200, attempt
    return 200, {"state": "UNPAID"}


def cancel(form):
    live = live_payment(field(form, "order"))
    if live:
        call(f"/payments/{live['id']}/cancel", body={})  # changes nothing if the card was charged first
    return order_status(form)


def refund(form):
    paid = [p["id"] for p in payments_of(field(form, "order")) if p["state"] == "SUCCEEDED"]
    if not paid:
        return 409, {"error": "the order is not paid"}
    return call(f"/payments/{paid[-1]}/refunds", field(form, "request"), {"amount": form.get("amount")}, tries=60)


def end_emulated_challenge(form):
    """Forwards the request of emulator.js, because the emulator rejects those from other origins."""
    url = os.environ["PAYMENTS_URL"] + "/outside/psp/_emulator/challenges"
    try:
        urllib.request.urlopen(url, json.dumps(form).encode(), timeout=10).close()
    except OSError as error:
        return 502, {"error": str(error)}
    return 200, {}


def receive(body, headers):
    try:
        event = webhook.verify(body, headers)
    except (WebhookVerificationError, ValueError):
        return 400, {"error": "invalid signature"}

    # The event's ID commits with its effects, so a redelivery changes nothing.
    data = event["data"]
    with lock, db:
        row = (headers["webhook-id"], event["type"], SIGNS.get(event["type"], 0) * data["amount"])
        is_new = db.execute("INSERT OR IGNORE INTO events VALUES (?, ?, ?)", row).rowcount

        if is_new and event["type"] == "payment.succeeded" and data["currency"] == "USD" and "duplicate_of" not in data:
            db.execute(
                "INSERT INTO shipments SELECT id, ? FROM orders WHERE id = ? AND amount = ?",
                (data["payment_id"], data["order_id"], data["amount"]),
            )
    return 200, {}


def books():
    with lock:
        return 200, {
            "shipments": dict(db.execute("SELECT order_id, count(*) FROM shipments GROUP BY 1")),
            "events": dict(db.execute("SELECT type, count(*) FROM events GROUP BY 1")),
            "balance": db.execute("SELECT coalesce(sum(change), 0) FROM events").fetchone()[0],
        }


def checkout_page():
    page = Template((STATIC / "checkout.html").read_text("utf-8"))
    amount = PRICES["tea"]
    return page.substitute(stripe_js=STRIPE_JS, key=PUBLISHABLE_KEY, amount=amount, price=f"${amount / 100:.2f}")


ACTIONS = {"/checkout": checkout, "/status": order_status, "/cancel": cancel, "/refund": refund}
if not PUBLISHABLE_KEY:
    ACTIONS["/emulator/challenges"] = end_emulated_challenge


def act(action, body):
    try:
        form = json.loads(body)
    except ValueError:
        form = None
    if not isinstance(form, dict):
        return 400, {"error": "the body must be a JSON object"}

    try:
        return action(form)
    except BadField as name:
        return 400, {"error": f"{name} is missing or invalid"}
    except Unknown:
        return 202, {"state": "PROCESSING"}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path = urllib.parse.urlsplit(self.path).path
        if path == "/":  # the order's ID goes in the URL, so that a reload stays with the order
            self.send(303, b"", {"Location": "/orders/" + secrets.token_hex(16)})
        elif re.fullmatch(r"/orders/[\w-]{1,100}", path):
            self.send(200, checkout_page().encode(), {"Content-Type": "text/html; charset=utf-8"})
        elif path in ASSETS:
            self.send(200, (STATIC / path[1:]).read_bytes(), {"Content-Type": ASSETS[path]})
        elif path == "/books":
            self.respond(*books())
        else:
            self.respond(404, {})

    def do_POST(self):
        body = self.rfile.read(min(int(self.headers.get("Content-Length", 0)), 1 << 16))
        if self.headers.get("Sec-Fetch-Site", "same-origin") != "same-origin":
            self.respond(403, {"error": "cross-site request"})
        elif self.path == "/webhooks":
            self.respond(*receive(body, {k.lower(): v for k, v in self.headers.items()}))
        elif self.path in ACTIONS:
            self.respond(*act(ACTIONS[self.path], body))
        else:
            self.respond(404, {})

    def respond(self, status, body):
        self.send(status, json.dumps(body).encode() + b"\n", {"Content-Type": "application/json"})

    def send(self, status, data, headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", 8000))), Handler)
    print(f"The shop is open at http://127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()
