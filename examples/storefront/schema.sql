CREATE TABLE IF NOT EXISTS orders (
	id              text PRIMARY KEY,          -- random, because others may share the Stripe account
	buyer           text NOT NULL,
	item            text NOT NULL,
	cents           bigint NOT NULL,           -- never changes
	state           text NOT NULL,             -- open, and then paid, canceled or expired for good
	paid_with       text NOT NULL DEFAULT '',  -- the ID of a PaymentIntent
	failure         text NOT NULL DEFAULT '',  -- why an attempt to pay has failed, until the next begins
	expires_at      bigint NOT NULL,           -- Unix seconds
	checked_at      bigint NOT NULL,           -- when it was placed, or the scheduled job last tried to settle it
	charge_endpoint text NOT NULL DEFAULT '',  -- the scope of a saved card's charge, until that ends
	charge_key      text NOT NULL DEFAULT ''
);
CREATE INDEX IF NOT EXISTS orders_by_state ON orders (state);

CREATE TABLE IF NOT EXISTS payments (
	id          text PRIMARY KEY,         -- the ID of a Checkout Session or a PaymentIntent
	order_id    text NOT NULL REFERENCES orders (id),
	status      text NOT NULL,            -- waiting, processing, and then succeeded, failed or refunded for good
	url         text NOT NULL DEFAULT '', -- of a link, often far longer than 255 characters
	reuse_until bigint NOT NULL DEFAULT 0 -- until when a click gets that link again, in Unix seconds
);
CREATE INDEX IF NOT EXISTS payments_by_order ON payments (order_id);
CREATE INDEX IF NOT EXISTS payments_by_status ON payments (status);

-- The payments that came after their order was paid or closed. Each has a refund.
CREATE TABLE IF NOT EXISTS extra_payments (
	order_id  text NOT NULL REFERENCES orders (id),
	intent_id text NOT NULL,
	PRIMARY KEY (order_id, intent_id)
);

-- How far each of those refunds has come at Stripe. One without a row is pending.
CREATE TABLE IF NOT EXISTS refund_states (
	intent_id text PRIMARY KEY,
	state     text NOT NULL -- pending, done or failed; any of them can change
);
