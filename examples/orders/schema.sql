-- The service's own tables. The library keeps its tables in a separate schema. Amounts are in cents.
CREATE TABLE IF NOT EXISTS accounts (
  name      text   PRIMARY KEY,
  balance   bigint NOT NULL CHECK (balance >= 0),
  daily_fee bigint NOT NULL DEFAULT 0
);

CREATE TABLE IF NOT EXISTS orders (
  id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  account text   NOT NULL REFERENCES accounts,
  item    text   NOT NULL,
  amount  bigint NOT NULL CHECK (amount > 0)
);

-- These two have no unique constraints, so that the tests would see a duplicate. Keep yours.
CREATE TABLE IF NOT EXISTS shipments (
  order_id bigint NOT NULL REFERENCES orders
);

CREATE TABLE IF NOT EXISTS invoices (
  account text   NOT NULL REFERENCES accounts,
  day     date   NOT NULL,
  amount  bigint NOT NULL
);

INSERT INTO accounts VALUES ('ann', 100000, 50), ('bob', 100000, 0) ON CONFLICT DO NOTHING;
