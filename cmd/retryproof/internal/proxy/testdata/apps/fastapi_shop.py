"""A shop whose access tokens expire within seconds, and whose CORS policy predates the proxy."""

import os
import time
import uuid

import jwt
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from fastapi import Body, Depends, FastAPI, HTTPException, Request
from fastapi.middleware.cors import CORSMiddleware
from fastapi.security import HTTPBearer

import ledger

with open(os.path.join(os.environ["STATE"], "key.pem"), "rb") as file:
    KEY = load_pem_private_key(file.read(), None)

app = FastAPI()
app.add_middleware(
    CORSMiddleware,
    allow_origins=[os.environ["ORIGIN"]],
    allow_methods=["GET", "POST"],
    allow_headers=["Authorization"],
)


@app.get("/jwks")
def jwks():
    public = jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)
    return {"keys": [{**public, "kid": "1", "alg": "ES256"}]}


@app.get("/login")
def login(user: str):
    claims = {"sub": user, "iss": "shop", "aud": "api", "exp": int(time.time()) + 5, "jti": str(uuid.uuid4())}
    token = jwt.encode(claims, KEY, "ES256", headers={"kid": "1"})
    return {"headers": {"Authorization": "Bearer " + token}, "refresh": True}


def current_user(bearer=Depends(HTTPBearer())):
    try:
        return jwt.decode(bearer.credentials, KEY.public_key(), ["ES256"], audience="api")["sub"]
    except jwt.InvalidTokenError:
        raise HTTPException(401)


@app.post("/orders/", status_code=201)
def place(request: Request, item: str = Body(embed=True), user=Depends(current_user)):
    placed = ledger.place(user, item, request.headers)
    if not placed:
        raise HTTPException(503)
    return placed


@app.get("/orders/by-key/{key}")
def by_key(key: str, user=Depends(current_user)):
    for order in ledger.find(user=user, key=key):
        return order
    raise HTTPException(404)
