-- The read-only view retryproof_views.records; see
-- https://github.com/retryproof/retryproof/blob/main/docs/library/admin.md#read-the-records-with-sql.
-- Run it again to upgrade.
--
-- PostgreSQL does not let a table be dropped or a column be altered while a view depends on it. So the
-- view reads through a function, whose body is only text, and both are in a separate schema.
-- The planner inlines the function, and checks the privileges of the user who runs the query.

CREATE SCHEMA IF NOT EXISTS retryproof_views;

-- Times are Unix microseconds. The end of the year 9999 stands for "never".
CREATE OR REPLACE FUNCTION retryproof_views.as_time(micros bigint) RETURNS timestamptz
LANGUAGE sql STABLE AS $$
  SELECT timestamptz 'epoch' + CASE WHEN micros < 253402300799000000 THEN micros END * interval '1 microsecond'
$$;

CREATE OR REPLACE FUNCTION retryproof_views.as_text(data bytea) RETURNS text
LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
  RETURN convert_from(data, 'UTF8');
EXCEPTION WHEN character_not_in_repertoire OR untranslatable_character THEN
  RETURN encode(data, 'escape');
END
$$;

CREATE OR REPLACE FUNCTION retryproof_views.caller_hash(caller text) RETURNS bigint
LANGUAGE sql STABLE AS $$
  SELECT ('x' || left(encode(sha256(convert_to(caller, 'UTF8')), 'hex'), 15))::bit(60)::bigint
$$;

CREATE OR REPLACE FUNCTION retryproof_views.read_records() RETURNS SETOF record
LANGUAGE sql STABLE AS $$
  SELECT
    id,
    CASE
      WHEN full_name IS NULL THEN 'tombstone'
      WHEN full_name NOT LIKE '%/%' THEN 'transaction'
      WHEN saga_status IS NOT NULL THEN 'saga'
      WHEN job = 1 THEN 'job'
      ELSE 'operation'
    END,
    split_part(full_name, '/', 1),
    substring(full_name FROM '/(.*)'),
    CASE
      WHEN job = 1 AND state = 'UNKNOWN' THEN 'RETRYING'
      WHEN repeats_freely = 1 AND state = 'UNKNOWN' AND next_attempt_at < 253402300799000000 THEN 'RETRYING'
      WHEN job = 1 AND state = 'VOID' THEN 'CANCELED'
      ELSE coalesce(encode(saga_status, 'escape'), nullif(state, ''), 'SUCCEEDED')
    END,
    nullif(caller, ''),
    nullif(endpoint, ''),
    nullif(idempotency_key, ''),
    nullif(reference, ''),
    retryproof_views.as_text(input),
    retryproof_views.as_text(result),
    coalesce(attempts, 0),
    retryproof_views.as_text(history),
    held IS NOT NULL,
    needs_review IS NOT NULL,
    retryproof_views.as_time(created_at),
    retryproof_views.as_time(first_call_at),
    retryproof_views.as_time(updated_at),
    CASE WHEN state IN ('SCHEDULED', 'PENDING', 'UNKNOWN') THEN retryproof_views.as_time(next_attempt_at) END,
    CASE WHEN prune_at IS NOT NULL THEN retryproof_views.as_time(coalesce(expires_at, prune_at)) END,
    caller_hash,
    origin_hash
  FROM (
    -- A tombstone has a short tag in place of "service/operation".
    SELECT *, CASE WHEN strpos('!#&*+=^~', left(operation, 1)) = 0 THEN operation END AS full_name
    FROM retryproof.operations
    WHERE state <> 'RELEASED'
  ) named
$$;

CREATE OR REPLACE VIEW retryproof_views.records AS
SELECT * FROM retryproof_views.read_records() AS records (
  id text COLLATE "C",
  kind text,
  service text,
  operation text,
  state text,
  caller text,
  endpoint text,
  idempotency_key text,
  reference text,
  input text,
  result text,
  attempts bigint,
  history text,
  held boolean,
  needs_review boolean,
  created_at timestamptz,
  first_call_at timestamptz,
  updated_at timestamptz,
  next_attempt_at timestamptz,
  expires_at timestamptz,
  caller_hash bigint,
  origin_hash bigint
);

-- A reader still needs SELECT on the table, and USAGE on its schema.
GRANT USAGE ON SCHEMA retryproof_views TO PUBLIC;
GRANT SELECT ON retryproof_views.records TO PUBLIC;
