-- Input for sqlc only. The service creates its tables from ../../schema.sql.
CREATE TABLE IF NOT EXISTS accounts (
  name    text PRIMARY KEY,
  balance bigint NOT NULL CHECK (balance >= 0)
);
CREATE TABLE IF NOT EXISTS orders (
  id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  account text   NOT NULL REFERENCES accounts,
  item    text   NOT NULL,
  amount  bigint NOT NULL CHECK (amount > 0)
);
CREATE TABLE IF NOT EXISTS outbox (
  order_id bigint PRIMARY KEY REFERENCES orders
);
CREATE TABLE IF NOT EXISTS payments (
  charge text   PRIMARY KEY,
  amount bigint NOT NULL
);
