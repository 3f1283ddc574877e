CREATE TABLE IF NOT EXISTS customers (
	id           text PRIMARY KEY,               -- never reused, because top-ups' keys contain it
	zone         text NOT NULL CHECK (zone NOT IN ('', 'Local')), -- such as Europe/Berlin
	daily_cap    bigint NOT NULL,                -- in cents; it causes a warning, and stops nothing
	open_month   text NOT NULL,                  -- the first month without an invoice, as 2026-10
	paid         bigint NOT NULL DEFAULT 0,      -- all top-ups, in cents
	spent        bigint NOT NULL DEFAULT 0,      -- all usage; the balance is paid - spent
	warned_on    text NOT NULL DEFAULT '',       -- the day of the latest warning
	top_ups      bigint NOT NULL DEFAULT 0,      -- how many have started
	topping_up   boolean NOT NULL DEFAULT false, -- the latest has not ended
	top_up_after bigint NOT NULL DEFAULT 0       -- Unix seconds; a decline sets it
);
CREATE TABLE IF NOT EXISTS records (
	customer text NOT NULL, -- no foreign key, which would cost a lookup for each record
	id       text NOT NULL,
	units    bigint NOT NULL,
	at       timestamptz NOT NULL,
	invoice  text NOT NULL, -- the month that bills it
	PRIMARY KEY (customer, id)
);
CREATE TABLE IF NOT EXISTS daily_totals (
	customer text NOT NULL,
	invoice  text NOT NULL, -- a day gets another row for records that arrive after its close
	day      text NOT NULL, -- in the customer's zone, as 2026-10-25
	units    bigint NOT NULL,
	cents    bigint NOT NULL,
	PRIMARY KEY (customer, invoice, day)
);
CREATE TABLE IF NOT EXISTS invoices (
	customer text NOT NULL,
	month    text NOT NULL,
	cents    bigint NOT NULL,
	PRIMARY KEY (customer, month)
);
