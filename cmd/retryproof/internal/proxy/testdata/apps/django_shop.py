"""A shop with sessions and CSRF protection that insists on HTTPS and on its public host name."""

import json
import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.middleware.csrf import get_token
from django.shortcuts import redirect
from django.urls import path

import ledger

settings.configure(
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for tests",
    ALLOWED_HOSTS=["localhost"],
    SECURE_SSL_REDIRECT=True,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SESSION_ENGINE="django.contrib.sessions.backends.file",
    SESSION_FILE_PATH=os.environ["STATE"],
    SESSION_COOKIE_SECURE=True,
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
    ],
)


def login(request):
    request.session["user"] = request.GET["user"]
    request.session.save()

    # Browsers ignore Cookie and Origin here and send their own.
    token = get_token(request)
    cookie = f"sessionid={request.session.session_key}; csrftoken={request.META['CSRF_COOKIE']}"
    origin = "https://" + request.get_host()
    return JsonResponse({"headers": {"X-CSRFToken": token, "Cookie": cookie, "Origin": origin}})


def me(request):
    return JsonResponse({"id": request.session.get("user")})


def orders(request):
    user = request.session.get("user")
    if not user:
        return redirect("/login?next=" + request.path)
    if request.method == "GET":
        return JsonResponse({"orders": ledger.find(user=user, key=request.GET["key"])})

    placed = ledger.place(user, json.loads(request.body)["item"], request.headers)
    if not placed:
        return JsonResponse({}, status=503)
    if "Sec-Fetch-Mode" in request.headers:
        return redirect("/orders/" + placed["id"] + "/")
    return JsonResponse(placed, status=201)


def order(request, id):
    return JsonResponse(ledger.find(user=request.session["user"], id=id)[0])


urlpatterns = [path("login", login), path("me", me), path("orders/", orders), path("orders/<id>/", order)]
application = get_wsgi_application()
