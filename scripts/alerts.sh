#!/usr/bin/env bash
# Causes each alert of deploy/monitoring/alerts.yml in a running system, waits until Prometheus fires it, does what its
# runbook says and waits until it ends. At the end nothing may be lost or doubled, and every panel of
# the dashboard must have had something to show. About two minutes.
#
#   scripts/services.sh run --only nats -- scripts/alerts.sh
#
# It needs Prometheus (Debian: apt-get install prometheus), sqlite3, jq and curl. Times in the rules are shortened.
set -euo pipefail
cd "$(dirname "$0")/.."
for tool in prometheus promtool sqlite3 jq curl; do command -v "$tool" >/dev/null || { echo "alerts: $tool is missing" >&2; exit 1; }; done
: "${RETRYPROOF_TEST_NATS:?run it under scripts/services.sh run --only nats}"
dir=$(mktemp -d); pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT

(cd cmd/retryproof && go build -o "$dir/retryproof" .)
ledger=sqlite:$dir/data/ledger.db
# start ADDRESS: starts the server and waits until it is ready.
start() {
  : >"$dir/ready"
  "$dir/retryproof" serve --listen "$1" --data "$dir/data" --queue "$RETRYPROOF_TEST_NATS" --log-level error >>"$dir/ready" 2>>"$dir/log" &
  server=$!; pids+=("$server")
  until grep -q ready: "$dir/ready"; do kill -0 "$server"; sleep 0.2; done
}
start 127.0.0.1:0
url=$(grep -o 'http://[0-9.:]*' "$dir/ready")

sed -E 's/^( *for:) .*/\1 0s/; s/\[(5m|10m|15m|1h)\]/[30s]/g; s/_seconds > 60/_seconds > 3/; s/> 10$/> 2/' deploy/monitoring/alerts.yml >"$dir/alerts.yml"
cat >"$dir/prometheus.yml" <<YML
global: {scrape_interval: 3s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs: [{job_name: retryproof, static_configs: [{targets: ["${url#http://}"]}]}]
YML
port=$((20000 + RANDOM % 10000))
prometheus --config.file="$dir/prometheus.yml" --storage.tsdb.path="$dir/tsdb" --web.listen-address="127.0.0.1:$port" 2>"$dir/prometheus.log" &
pids+=($!)

tap=0
pay() { tap=$((tap + 1)); curl -sS -o /dev/null "$url/payments" -H 'Authorization: Bearer demo-u1' -H "Idempotency-Key: tap-$tap" \
  -d "{\"order_id\":\"${1:-$tap}\",\"amount\":3000,\"currency\":\"USD\",\"payment_method\":\"pm_1\",\"merchant_id\":\"m1\"}"; }
fault() { curl -sS -o /dev/null "$url/outside/$1/_emulator/faults" -d "$2"; }
export RETRYPROOF_OPERATOR_TOKEN=demo-operator
operator() { "$dir/retryproof" operator --api "$url" "$@"; }
ask() { operator recheck "$stuck" >/dev/null; }
# alert fires|ends NAME [CMD…]: repeats a command until the alert fires, or is over.
alert() {
  local want=$1 name=$2 is alerts; shift 2
  for ((i = 0; i < 90; i++)); do
    "$@" || true
    if alerts=$(curl -sS "http://127.0.0.1:$port/api/v1/alerts" 2>/dev/null); then
      is=ends; ! grep -q "\"alertname\":\"$name\"[^}]*}[^}]*}[^}]*\"state\":\"firing\"" <<<"$alerts" || is=fires
      if [[ $is == "$want" ]]; then echo "$name $want after $i s"; return; fi
    fi
    sleep 1
  done
  echo "$name: it never $want" >&2; curl -sS "$url/metrics" | grep ^retryproof >&2; exit 1
}
# drawn TYPE: each query of the dashboard's panels of this type has had a number.
drawn() {
  jq -r --arg type "$1" '.panels[] | select(.type == $type) | .targets[].expr | gsub("\\$job"; "retryproof") | gsub("\\$__rate_interval"; "15s")' deploy/monitoring/dashboard.json |
    while read -r query; do
      curl -sS "http://127.0.0.1:$port/api/v1/query" --data-urlencode "query=max_over_time((($query) >= 0)[1h:1s])" | jq -e '.data.result | length > 0' >/dev/null ||
        { echo "the dashboard shows nothing for $query" >&2; exit 1; }
    done
}

sleep 5 # a first look, so that there is something to rise from
pay same; alert fires RetryproofConflict pay same
alert fires RetryproofParked true
sleep 7; drawn stat # before anything has failed: that is a 0, not a gap
fault psp '[{"operation":"refund","do":"lose_request"}]' # so that the resolver of refunds has something to show
operator dead-letters | awk '$1 == "conflict" { print $2 }' | while read -r twice; do
  curl -sS -o /dev/null -X POST "$url/payments/$twice/cancel" -H 'Authorization: Bearer demo-operator'
  operator redrive conflict "$twice" >/dev/null
done
alert ends RetryproofParked true
fault push '{"kind":"reject","next":1000}'; alert fires RetryproofNotificationsFail pay
curl -sS -o /dev/null -X DELETE "$url/outside/push/_emulator/faults"
fault psp '[{"operation":"charge","do":"rate_limited","always":true}]'; alert fires RetryproofErrors pay
curl -sS -o /dev/null -X DELETE "$url/outside/psp/_emulator/faults"
fault psp '[{"operation":"charge","do":"error_500"}]'
stuck=$(curl -sS "$url/payments" -H 'Authorization: Bearer demo-u1' -H 'Idempotency-Key: stuck' \
  -d '{"order_id":"stuck","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}' | grep -o 'pay_[a-z0-9]*' | head -1)
alert fires RetryproofOutcomeUnknown ask
i=0; until operator resolve "$stuck" --state VOID --reason 'the processor has no charge' >/dev/null; do ((i++ < 20)); sleep 1; done # while it is being asked
sqlite3 "$dir/data/ledger.db" 'alter table retryproof_inbox rename to away'; alert fires RetryproofWorkersStand pay
"$dir/retryproof" migrate --store "$ledger" up >/dev/null
alert ends RetryproofWorkersStand true
nats=$(ss -ltnpH "sport = :${RETRYPROOF_TEST_NATS##*:}" | grep -o 'pid=[0-9]*' | head -1)
kill -STOP "${nats#pid=}"; alert fires RetryproofOutboxWaits pay
kill -CONT "${nats#pid=}"; alert ends RetryproofOutboxWaits true
for name in Conflict NotificationsFail Errors OutcomeUnknown; do alert ends "Retryproof$name" true; done # before a restart, which sets their counters back
kill -9 "$server"; wait "$server" 2>/dev/null || true; alert fires RetryproofDown true
start "${url#http://}"; alert ends RetryproofDown true
for ((i = 0; ; i++)); do # what the queue still holds comes within a minute
  if "$dir/retryproof" audit --store "$ledger" >"$dir/audit" && ! grep -q outstanding "$dir/audit"; then break; fi
  ((i < 90)) || { cat "$dir/audit" >&2; exit 1; }
  sleep 1
done
drawn timeseries
echo "every alert was caused and ended, every panel drawn, and each payment has its one credit"
