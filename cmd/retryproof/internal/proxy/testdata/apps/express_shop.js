// A shop whose timeout middleware responds with 503 while the handler goes on to place the order.
import { randomUUID } from "node:crypto";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import timeout from "connect-timeout";
import cors from "cors";
import express from "express";

const { ORDERS, ORIGIN, PORT } = process.env;
const app = express();
app.use(cors({ origin: ORIGIN, allowedHeaders: ["Authorization", "Content-Type"] }));

app.get("/login", (req, res) => {
  res.json({ headers: { Authorization: `Bearer ${req.query.user}.${randomUUID()}` }, refresh: true });
});

app.use((req, res, next) => {
  req.user = /^Bearer (\w+)\./.exec(req.get("Authorization"))?.[1];
  if (req.user) next();
  else res.sendStatus(401);
});

app.get("/me", (req, res) => res.json({ id: req.user }));

app.get("/orders", (req, res) => {
  const orders = fs.readFileSync(ORDERS, "utf8").split("\n").slice(0, -1).map((line) => JSON.parse(line));
  res.json(orders.filter((order) => order.user === req.user && order.key === req.query.key));
});

app.post("/orders", timeout("400ms"), express.json(), async (req, res) => {
  await sleep(Math.random() < 0.3 ? 1500 : Math.random() * 150);
  if (Date.now() > Number(req.get("Idempotency-Deadline"))) return;

  const order = { id: randomUUID(), user: req.user, item: req.body.item, key: req.get("Idempotency-Key") };
  fs.appendFileSync(ORDERS, JSON.stringify(order) + "\n");

  await sleep(Math.random() * 150);
  if (!req.timedout) res.status(201).json(order);
});

app.listen(PORT, "127.0.0.1");
