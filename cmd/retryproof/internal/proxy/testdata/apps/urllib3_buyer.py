"""Places the orders that the test hands out, and reports what the client saw. See buyer.js."""

import os
import uuid
from concurrent.futures import ThreadPoolExecutor

import urllib3

SHOP, TEST = os.environ["SHOP"], os.environ["TEST"]

retry = urllib3.Retry(
    total=1000,
    allowed_methods=None,  # POST too
    status_forcelist=[500, 502, 503, 504],
    backoff_factor=0.1,
    backoff_max=0.5,
)
http = urllib3.PoolManager(retries=retry, maxsize=2, ca_certs=os.environ["CERTIFICATE"])


def login():
    return http.request("GET", SHOP + "/login?user=urllib3").json()


first_session = login()


def order(item, key):
    retries = 0
    while True:
        session = login() if first_session.get("refresh") else first_session
        headers = {**session["headers"], "Idempotency-Key": key}
        response = http.request("POST", SHOP + "/orders/", json={"item": item}, headers=headers)

        retries += len(response.retries.history)
        if response.status != 401 or not session.get("refresh"):
            return response, retries
        retries += 1


def work(_):
    while item := http.request("GET", TEST + "/next?client=urllib3").data.decode():
        key = str(uuid.uuid4())
        for duplicate in (False, True):
            response, retries = order(item, key)
            result = {
                "client": "urllib3",
                "item": item,
                "duplicate": duplicate,
                "status": response.status,
                "id": response.json().get("id") if response.status < 300 else None,
                "retries": retries,
            }
            http.request("POST", TEST + "/result", json=result)


with ThreadPoolExecutor() as pool:
    list(pool.map(work, range(2)))
