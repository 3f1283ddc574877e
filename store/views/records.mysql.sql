-- The read-only view retryproof_views.records of the current database, for MySQL and MariaDB.
-- See https://github.com/retryproof/retryproof/blob/main/docs/library/admin.md#read-the-records-with-sql.
-- Run it again to upgrade.
--
-- It is in a separate database, so that dumping or loading the application's needs no privileges for views.
--
-- In the table, a tombstone has a short tag in place of "service/operation". Times are Unix
-- microseconds, and the end of the year 9999 stands for "never".

CREATE DATABASE IF NOT EXISTS retryproof_views;

CREATE OR REPLACE SQL SECURITY INVOKER VIEW retryproof_views.records AS
SELECT
  CONVERT(id USING utf8mb4) AS id,
  -- Plain literals would have this session's collation, which conflicts with a reader's.
  CONVERT(CASE
    WHEN instr('!#&*+=^~', substr(operation, 1, 1)) > 0 THEN 'tombstone'
    WHEN instr(operation, '/') = 0 THEN 'transaction'
    WHEN saga_status IS NOT NULL THEN 'saga'
    WHEN job = 1 THEN 'job'
    ELSE 'operation'
  END USING utf8mb4) AS kind,
  CASE WHEN instr('!#&*+=^~', substr(operation, 1, 1)) = 0
    THEN CONVERT(substring_index(operation, '/', 1) USING utf8mb4) END AS service,
  CASE WHEN instr(operation, '/') > 0
    THEN CONVERT(substr(operation, instr(operation, '/') + 1) USING utf8mb4) END AS operation,
  CONVERT(CASE
    WHEN job = 1 AND state = 'UNKNOWN' THEN 'RETRYING'
    WHEN repeats_freely = 1 AND state = 'UNKNOWN' AND next_attempt_at < 253402300799000000 THEN 'RETRYING'
    WHEN job = 1 AND state = 'VOID' THEN 'CANCELED'
    ELSE coalesce(saga_status, nullif(state, ''), 'SUCCEEDED')
  END USING utf8mb4) AS state,
  CONVERT(nullif(caller, '') USING utf8mb4) AS caller,
  CONVERT(nullif(endpoint, '') USING utf8mb4) AS endpoint,
  CONVERT(nullif(idempotency_key, '') USING utf8mb4) AS idempotency_key,
  CONVERT(nullif(reference, '') USING utf8mb4) AS reference,
  coalesce(CONVERT(input USING utf8mb4), CONVERT(CONVERT(input USING latin1) USING utf8mb4)) AS input,
  coalesce(CONVERT(result USING utf8mb4), CONVERT(CONVERT(result USING latin1) USING utf8mb4)) AS result,
  coalesce(attempts, 0) AS attempts,
  CONVERT(history USING utf8mb4) AS history,
  held IS NOT NULL AS held,
  needs_review IS NOT NULL AS needs_review,
  TIMESTAMP '1970-01-01 00:00:00' + INTERVAL created_at MICROSECOND AS created_at,
  TIMESTAMP '1970-01-01 00:00:00' + INTERVAL first_call_at MICROSECOND AS first_call_at,
  TIMESTAMP '1970-01-01 00:00:00' + INTERVAL updated_at MICROSECOND AS updated_at,
  CASE WHEN state IN ('SCHEDULED', 'PENDING', 'UNKNOWN') AND next_attempt_at < 253402300799000000
    THEN TIMESTAMP '1970-01-01 00:00:00' + INTERVAL next_attempt_at MICROSECOND END AS next_attempt_at,
  CASE WHEN prune_at IS NOT NULL
    THEN TIMESTAMP '1970-01-01 00:00:00' + INTERVAL coalesce(expires_at, prune_at) MICROSECOND END AS expires_at,
  caller_hash,
  origin_hash,
  id AS raw_id
FROM retryproof_operations
-- The subquery makes the view read-only. ALGORITHM = TEMPTABLE would too, but copies the table.
WHERE state <> 'RELEASED' AND (SELECT 1 FROM retryproof_operations LIMIT 1) = 1;
