"""A shop on Django whose idempotency keys are django-idempotency-key with its own settings."""
import json
import os
import time

from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import JsonResponse
from django.urls import path

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="none",
    ALLOWED_HOSTS=["127.0.0.1"],
    MIDDLEWARE=["idempotency_key.middleware.IdempotencyKeyMiddleware"],
)
orders: list[dict] = []


def handle(request):
    if request.method == "GET":
        return JsonResponse({"orders": orders})
    try:
        order = json.loads(request.body)
    except ValueError:
        return JsonResponse({"error": "no order"}, status=400)
    time.sleep(0.02)  # simulated database latency
    if os.path.exists(os.environ["DOWN"]):
        return JsonResponse({"error": "the database is down"}, status=500)
    orders.append({**order, "id": len(orders) + 1})
    return JsonResponse(orders[-1], status=201)


urlpatterns = [path("orders", handle)]
execute_from_command_line(["server", "runserver", "--noreload", "127.0.0.1:" + os.environ["PORT"]])
