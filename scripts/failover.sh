#!/usr/bin/env bash
# Promotes the PostgreSQL standby in another region, and later rejoins the old primary as a standby.
#
#   scripts/failover.sh promote STANDBY API   from any machine that reaches both
#   scripts/failover.sh rejoin DATA PRIMARY   on the old primary's machine, as PostgreSQL's user, while it is stopped
#
# STANDBY and PRIMARY are superuser postgres:// URLs. API is the URL of retryproof in the standby's
# region. DATA is the old primary's data directory. promote requires these environment variables:
#
#   FENCE   a command that stops retryproof and PostgreSQL in the old region and prevents restarts
#   START   a command that starts retryproof in the standby's region; "true" if already running
#   RETRYPROOF_OPERATOR_TOKEN
#
# Every step is idempotent. If FENCE cannot reach the old region, see docs/guides/failover.md.
set -euo pipefail

log() { printf 'failover: %s\n' "$*" >&2; }
die() {
  log "ERROR: $*"
  exit 1
}
sql() { psql "$1" --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 --command "$2"; }

promote() {
  local standby=$1 api=$2 from to
  log "1. stop the old region: $FENCE"
  bash -c "$FENCE" || die "fencing failed, so the old primary may still accept writes; the standby was not promoted"

  if [[ $(sql "$standby" "SELECT pg_is_in_recovery()") == t ]]; then
    log "2. promote the standby; last replayed commit: $(sql "$standby" "SELECT pg_last_xact_replay_timestamp()")"
    sql "$standby" "ALTER SYSTEM SET synchronous_standby_names = ''" # otherwise commits wait for the old region
    sql "$standby" "SELECT pg_create_physical_replication_slot('standby', true) WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = 'standby')" >/dev/null
    [[ $(sql "$standby" "SELECT pg_promote()") == t ]] || die "promotion failed; see the standby's log"
    sql "$standby" "SELECT pg_reload_conf()" >/dev/null
  else
    log "2. the standby is already promoted"
  fi

  log "3. start retryproof: $START"
  bash -c "$START"
  until "${RETRYPROOF:-retryproof}" health --api "$api" >/dev/null 2>&1; do sleep 0.1; done

  log "4. replay the events lost with the old region's queue"
  from=$(sql "$standby" "SELECT to_char((coalesce(pg_last_xact_replay_timestamp(), now()) - interval '1 hour') AT TIME ZONE 'utc', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')")
  to=$(sql "$standby" "SELECT to_char((now() + interval '1 minute') AT TIME ZONE 'utc', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')")
  "${RETRYPROOF:-retryproof}" operator --api "$api" replay --from "$from" --to "$to"

  log "5. reconcile with the processor to find payments lost in the failover"
  "${RETRYPROOF:-retryproof}" operator --api "$api" reconcile --from "$from" --to "$to" --settle ||
    log "review the output above; a lost payment that is retried with the same key reuses its charge"
}

rejoin() {
  local data=$1 primary=$2 local_timeline primary_timeline
  local_timeline=$(LC_ALL=C pg_controldata "$data" | sed -n "s/^Latest checkpoint's TimeLineID: *//p")
  primary_timeline=$(sql "$primary" "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint")
  ((local_timeline <= primary_timeline)) || die "$data was promoted later than $primary; rewinding it would lose commits, so rejoin the other server instead"
  [[ ! -f $data/postmaster.pid ]] || ! kill -0 "$(head -n 1 "$data/postmaster.pid")" 2>/dev/null || die "stop the server in $data first"
  sql "$primary" "CHECKPOINT" # writes the new timeline to the control file
  log "discard the commits that were never replicated"
  pg_rewind --target-pgdata "$data" --source-server "$primary" --write-recovery-conf ||
    die "pg_rewind failed; take a new base backup: empty $data, then pg_basebackup --pgdata $data --dbname PRIMARY --write-recovery-conf --slot standby"
  log "the old primary is now a standby; start it"
}

case ${1:-}:$# in
promote:3) : "${FENCE:?must be a command that stops the old region}" "${START:?must be a command that starts retryproof}" && promote "$2" "$3" ;;
rejoin:3) rejoin "$2" "$3" ;;
*)
  sed -n '2,/^set -/{/^set -/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2
  exit 2
  ;;
esac
