-- The read-only view retryproof_records; see
-- https://github.com/retryproof/retryproof/blob/main/docs/library/admin.md#read-the-records-with-sql.
--
-- It lasts for one connection. A stored view whose table is missing would make SQLite reject the
-- renaming of any other table, which many migrations need.
--
-- In the table, a tombstone has a short tag in place of "service/operation". Times are Unix
-- microseconds, and the end of the year 9999 stands for "never".

CREATE TEMP VIEW IF NOT EXISTS retryproof_records AS
SELECT
  id,
  CASE
    WHEN instr('!#&*+=^~', substr(operation, 1, 1)) > 0 THEN 'tombstone'
    WHEN instr(operation, '/') = 0 THEN 'transaction'
    WHEN saga_status IS NOT NULL THEN 'saga'
    WHEN job = 1 THEN 'job'
    ELSE 'operation'
  END AS kind,
  CASE WHEN instr('!#&*+=^~', substr(operation, 1, 1)) = 0
    THEN substr(operation, 1, instr(operation || '/', '/') - 1) END AS service,
  CASE WHEN instr(operation, '/') > 0
    THEN substr(operation, instr(operation, '/') + 1) END AS operation,
  CAST(CASE
    WHEN job = 1 AND state = 'UNKNOWN' THEN 'RETRYING'
    WHEN repeats_freely = 1 AND state = 'UNKNOWN' AND next_attempt_at < 253402300799000000 THEN 'RETRYING'
    WHEN job = 1 AND state = 'VOID' THEN 'CANCELED'
    ELSE coalesce(saga_status, nullif(state, ''), 'SUCCEEDED')
  END AS TEXT) AS state,
  nullif(caller, '') AS caller,
  nullif(endpoint, '') AS endpoint,
  nullif(idempotency_key, '') AS idempotency_key,
  nullif(reference, '') AS reference,
  CAST(input AS TEXT) AS input,
  CAST(result AS TEXT) AS result,
  coalesce(attempts, 0) AS attempts,
  CAST(history AS TEXT) AS history,
  held IS NOT NULL AS held,
  needs_review IS NOT NULL AS needs_review,
  strftime('%Y-%m-%d %H:%M:%f', created_at / 1e6, 'unixepoch') AS created_at,
  strftime('%Y-%m-%d %H:%M:%f', first_call_at / 1e6, 'unixepoch') AS first_call_at,
  strftime('%Y-%m-%d %H:%M:%f', updated_at / 1e6, 'unixepoch') AS updated_at,
  CASE WHEN state IN ('SCHEDULED', 'PENDING', 'UNKNOWN') AND next_attempt_at < 253402300799000000
    THEN strftime('%Y-%m-%d %H:%M:%f', next_attempt_at / 1e6, 'unixepoch') END AS next_attempt_at,
  CASE WHEN prune_at IS NOT NULL
    THEN strftime('%Y-%m-%d %H:%M:%f', coalesce(expires_at, prune_at) / 1e6, 'unixepoch') END AS expires_at,
  caller_hash,
  origin_hash
FROM retryproof_operations
WHERE state <> 'RELEASED';
