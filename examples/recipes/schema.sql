-- These statements work on PostgreSQL and SQLite.

-- sync.go
CREATE TABLE products (
  id       text PRIMARY KEY,
  name     text NOT NULL DEFAULT '',
  version  bigint NOT NULL DEFAULT 0,
  sync_job text NOT NULL DEFAULT ''
);

-- batch.go
CREATE TABLE batches (id text PRIMARY KEY, remaining bigint NOT NULL);
CREATE TABLE open_items (batch text, name text, PRIMARY KEY (batch, name));

-- digests.go
CREATE TABLE digests (
  account text PRIMARY KEY,
  hour    integer NOT NULL,
  zone    text NOT NULL,
  next_at bigint NOT NULL -- in Unix seconds
);
CREATE INDEX digests_next_at ON digests (next_at);

-- snooze.go
CREATE TABLE exports (id text PRIMARY KEY, job text NOT NULL DEFAULT '');

-- gorm.go
CREATE TABLE users (email text NOT NULL);

-- agent.go
CREATE TABLE agent_runs (
  account text,
  id      text,
  step    integer NOT NULL DEFAULT 0,
  stopped boolean NOT NULL DEFAULT false,
  PRIMARY KEY (account, id)
);

-- turns.go
CREATE TABLE turn_counters (account text PRIMARY KEY, last bigint NOT NULL);
CREATE TABLE turns (
  account  text,
  request  text,
  position bigint NOT NULL,
  running  boolean NOT NULL DEFAULT false,
  PRIMARY KEY (account, request)
);
CREATE INDEX turns_order ON turns (account, position);

-- approval.go
CREATE TABLE approvals (request text PRIMARY KEY, approver text NOT NULL);

-- spend.go
CREATE TABLE spend (account text PRIMARY KEY, cents bigint NOT NULL);
