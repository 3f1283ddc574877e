// An order API protected by express-idempotency with default settings.
const fs = require('node:fs');
const express = require('express');
const { idempotency, getSharedIdempotencyService } = require('express-idempotency');

const orders = [];
const app = express();
app.use(express.json());
app.use(idempotency());
app.get('/orders', (req, res) => res.json({ orders }));
app.post('/orders', async (req, res) => {
  const keys = getSharedIdempotencyService();
  if (keys.isHit(req)) return;
  await new Promise((done) => setTimeout(done, 20)); // simulated database latency
  if (fs.existsSync(process.env.DOWN)) {
    keys.reportError(req);
    res.status(500).json({ error: 'the database is down' });
    return;
  }
  const order = { ...req.body, id: orders.length + 1 };
  orders.push(order);
  res.status(201).json(order);
});
app.listen(process.env.PORT, '127.0.0.1');
