"""A shop on FastAPI whose idempotency keys are asgi-idempotency-header with its own settings."""
import asyncio
import os

import uvicorn
from fastapi import FastAPI, HTTPException
from idempotency_header_middleware import IdempotencyHeaderMiddleware
from idempotency_header_middleware.backends import MemoryBackend
from pydantic import BaseModel

app = FastAPI()
app.add_middleware(IdempotencyHeaderMiddleware, backend=MemoryBackend())
orders: list[dict] = []


class Order(BaseModel):
    item: str
    quantity: int


@app.get("/orders")
async def list_orders():
    return {"orders": orders}


@app.post("/orders", status_code=201)
async def create(order: Order):
    await asyncio.sleep(0.02)  # simulated database latency
    if os.path.exists(os.environ["DOWN"]):
        raise HTTPException(500, "the database is down")
    orders.append({"id": len(orders) + 1, **order.model_dump()})
    return orders[-1]


uvicorn.run(app, port=int(os.environ["PORT"]), log_level="error")
