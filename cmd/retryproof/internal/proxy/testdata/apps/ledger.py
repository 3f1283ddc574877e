"""The orders of the Python shops. Nothing here deduplicates: every call of place adds an order."""

import json
import os
import random
import time
import uuid

PATH = os.environ["ORDERS"]


def place(user, item, headers):
    """Returns the new order, or None if the request's deadline has passed."""
    time.sleep(random.uniform(0, 0.15))
    if time.time() * 1000 > int(headers["Idempotency-Deadline"]):
        return None

    order = {"id": str(uuid.uuid4()), "user": user, "item": item, "key": headers["Idempotency-Key"]}
    with open(PATH, "a") as file:
        file.write(json.dumps(order) + "\n")

    time.sleep(random.uniform(0, 0.15))
    return order


def find(**fields):
    with open(PATH) as file:
        orders = [json.loads(line) for line in file if line.endswith("\n")]
    return [order for order in orders if fields.items() <= order.items()]
