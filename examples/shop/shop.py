"""A shop's backend that takes payments with `retryproof-payments serve`. See docs/payments/shop.md.

    POST /checkout  {"order": "1", "item": "tea", "buyer": "ann", "payment_method": "pm_card_visa"}
    POST /refund    {"order": "1", "amount": 500, "request": "r1"}
    POST /webhooks  called by the payment service
    GET  /books     the shipments, the events received and the balance

It has no sign-in, so it listens only on loopback.
"""

import json
import os
import sqlite3
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook, WebhookVerificationError

PRICES = {"tea": 3000, "cup": 1200}  # in cents; never taken from the browser

# How each webhook changes the balance. The other types move no money.
SIGNS = {
    "payment.succeeded": 1,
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
    CREATE TABLE IF NOT EXISTS ended (order_id TEXT, payment_id TEXT, PRIMARY KEY (order_id, payment_id));
    CREATE TABLE IF NOT EXISTS shipments (order_id TEXT, payment_id TEXT);
""")


def call(path, key=None, body=None):
    """Calls the payment service, and retries with the same key until there is a result."""
    headers = {"Authorization": "Bearer " + os.environ["PAYMENTS_TOKEN"]}
    if key:
        headers.update({"Idempotency-Key": key, "Content-Type": "application/json"})
    data = json.dumps(body).encode() if body is not None else None
    request = urllib.request.Request(os.environ["PAYMENTS_URL"] + path, data, headers)

    for _ in range(60):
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
        time.sleep(1)

    return 202, {"state": "PROCESSING"}  # not a failure: a webhook will bring the result


def checkout(form, may_restart=True):
    with lock, db:
        order = (form["order"], form["buyer"], PRICES[form["item"]])
        db.execute("INSERT OR IGNORE INTO orders VALUES (?, ?, ?)", order)
        buyer, amount = db.execute("SELECT buyer, amount FROM orders WHERE id = ?", order[:1]).fetchone()
        (attempt,) = db.execute("SELECT count(*) FROM ended WHERE order_id = ?", order[:1]).fetchone()

    # A double click or a restart repeats the key. After a failure or a full refund, even the same
    # card gets a new one. If the state is REQUIRES_ACTION, the browser passes client_secret to Stripe.js.
    status, payment = call("/payments", f"{form['order']}:{attempt}:{form['payment_method']}", {
        "order_id": form["order"],
        "buyer": buyer,
        "amount": amount,
        "currency": "USD",
        "payment_method": form["payment_method"],
    })
    if payment.get("state") == "FAILED":
        end(form["order"], payment["id"])
    elif payment.get("state") == "SUCCEEDED":
        # This may be the replay of a payment that has been refunded since.
        found, current = call(f"/payments/{payment['id']}")
        if found != 200:
            return 202, {"id": payment["id"], "state": "PROCESSING"}
        if current.get("refunded", 0) >= amount and may_restart:
            end(form["order"], payment["id"])
            return checkout(form, may_restart=False)
    elif payment.get("code") == "state-changed" and may_restart and cancel_challenge(form["order"]):
        return checkout(form, may_restart=False)
    return status, payment


def end(order, payment_id):
    """Notes that a payment no longer pays for its order, so that the next one gets a new key."""
    with lock, db:
        db.execute("INSERT OR IGNORE INTO ended VALUES (?, ?)", (order, payment_id))


def cancel_challenge(order):
    """Cancels a 3-D Secure challenge that the buyer has left for another card. Returns whether it did."""
    _, page = call("/payments?" + urllib.parse.urlencode({"order_id": order}))
    for payment in page.get("payments", []):
        if payment["state"] == "REQUIRES_ACTION":
            status, _ = call(f"/payments/{payment['id']}/cancel", body={})
            if status == 200:  # 409 means that the buyer has passed it after all
                end(order, payment["id"])
                return True
    return False


def refund(form):
    status, page = call("/payments?" + urllib.parse.urlencode({"order_id": form["order"]}))
    if status != 200:
        return 503, {"error": "try again"}

    paid = [p["id"] for p in page["payments"] if p["state"] == "SUCCEEDED"]
    if not paid:
        return 409, {"error": "the order is not paid"}
    return call(f"/payments/{paid[-1]}/refunds", form["request"], {"amount": form["amount"]})


def receive(body, headers):
    try:
        event = webhook.verify(body, headers)
    except WebhookVerificationError:
        return 400, {"error": "invalid signature"}

    # The event's ID commits with its effects, so a redelivery changes nothing.
    data = event["data"]
    with lock, db:
        row = (headers["webhook-id"], event["type"], SIGNS.get(event["type"], 0) * data["amount"])
        is_new = db.execute("INSERT OR IGNORE INTO events VALUES (?, ?, ?)", row).rowcount

        if event["type"] == "payment.failed":
            db.execute("INSERT OR IGNORE INTO ended VALUES (?, ?)", (data["order_id"], data["payment_id"]))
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


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(*(books() if self.path == "/books" else (404, {})))

    def do_POST(self):
        body = self.rfile.read(min(int(self.headers.get("Content-Length", 0)), 1 << 16))
        try:
            if self.path == "/webhooks":
                self.respond(*receive(body, {k.lower(): v for k, v in self.headers.items()}))
            elif self.path == "/checkout":
                self.respond(*checkout(json.loads(body)))
            elif self.path == "/refund":
                self.respond(*refund(json.loads(body)))
            else:
                self.respond(404, {})
        except (KeyError, TypeError, ValueError):
            self.respond(400, {"error": "invalid request"})

    def respond(self, status, body):
        data = json.dumps(body).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", 8000))), Handler).serve_forever()
