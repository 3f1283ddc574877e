#!/usr/bin/env bash
# Triggers each alert whose runbook has a drill on a running service, follows its runbook
# and waits for it to resolve. It then checks that no credit was lost or duplicated and that
# every dashboard panel has data. Takes a few minutes.
#
#   scripts/services.sh run --only nats -- scripts/alerts.sh
#
# Requires Prometheus, sqlite3, jq and curl. It shortens the time windows of the rules.
set -euo pipefail
cd "$(dirname "$0")/.."
for tool in prometheus promtool sqlite3 jq curl; do command -v "$tool" >/dev/null || { echo "alerts: $tool is missing" >&2; exit 1; }; done
: "${RETRYPROOF_TEST_NATS:?run it under scripts/services.sh run --only nats}"
dir=$(mktemp -d); pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -rf "$dir"' EXIT

go build -o "$dir" ./cmd/retryproof ./cmd/retryproof-payments
store=sqlite:$dir/data/ledger.db
# start ADDRESS: starts the server and waits until it is ready.
start() {
  : >"$dir/ready"
  "$dir/retryproof-payments" serve --listen "$1" --data "$dir/data" --queue "$RETRYPROOF_TEST_NATS" --log-level error >>"$dir/ready" 2>>"$dir/log" &
  server=$!; pids+=("$server")
  until grep -q ready: "$dir/ready"; do kill -0 "$server"; sleep 0.2; done
}
start 127.0.0.1:0
url=$(grep -o 'http://[0-9.:]*' "$dir/ready")

shorten() { sed -E 's/^( *for:) .*/\1 0s/; s/\[(5m|10m|15m|1h)\]/[30s]/g; s/\[1h:1m\]/[30s:1s]/; s/_seconds\) > (60|900)$/_seconds) > 3/; s/> 10$/> 2/' "$1"; }
shorten contrib/otel/monitoring/alerts.yml >"$dir/library.yml"
shorten payments/deploy/monitoring/alerts.yml >"$dir/payments.yml"
cat >"$dir/prometheus.yml" <<YML
global: {scrape_interval: 3s, evaluation_interval: 1s}
rule_files: [library.yml, payments.yml]
scrape_configs: [{job_name: retryproof, static_configs: [{targets: ["${url#http://}"]}]}]
YML
port=$((20000 + RANDOM % 10000))
prometheus --config.file="$dir/prometheus.yml" --storage.tsdb.path="$dir/tsdb" --web.listen-address="127.0.0.1:$port" 2>"$dir/prometheus.log" &
pids+=($!)

payments=0
pay() { payments=$((payments + 1)); curl -sS -o /dev/null "$url/payments" -H 'Authorization: Bearer demo-u1' -H "Idempotency-Key: key-$payments" \
  -H "Demo-Faults: ${2:-}" -d "{\"order_id\":\"${1:-$payments}\",\"amount\":3000,\"currency\":\"USD\",\"payment_method\":\"pm_1\",\"merchant_id\":\"m1\"}"; }
fault() { curl -sS -o /dev/null "$url/outside/$1/_emulator/faults" -d "$2"; }
export RETRYPROOF_OPERATOR_TOKEN=demo-operator
admin() { "$dir/retryproof" admin --api "$url/admin" "$@"; }
retry() { admin retry "$stuck" --reason drill >/dev/null; }
# alert firing|resolved NAME [CMD...]: repeats CMD until the alert has that state.
alert() {
  local want=$1 name=$2 is alerts; shift 2
  for ((i = 0; i < 90; i++)); do
    "$@" || true
    if alerts=$(curl -sS "http://127.0.0.1:$port/api/v1/alerts" 2>/dev/null); then
      is=resolved; ! grep -q "\"alertname\":\"$name\"[^}]*}[^}]*}[^}]*\"state\":\"firing\"" <<<"$alerts" || is=firing
      if [[ $is == "$want" ]]; then echo "$name $want after $i s"; return; fi
    fi
    sleep 1
  done
  echo "timed out waiting for $name to be $want" >&2
  curl -sS "$url/metrics" | grep ^retryproof >&2
  exit 1
}

# check_panels TYPE: fails unless every dashboard query of this panel type has returned data.
check_panels() {
  jq -r --arg type "$1" '.panels[] | select(.type == $type) | .targets[].expr | gsub("=~?\"\\$[a-z]+\""; "=~\".+\"") | gsub("\\$__rate_interval"; "15s")' {contrib/otel,payments/deploy}/monitoring/dashboard.json |
    while read -r query; do
      curl -sS "http://127.0.0.1:$port/api/v1/query" --data-urlencode "query=max_over_time((($query) >= 0)[1h:1s])" | jq -e '.data.result | length > 0' >/dev/null ||
        { echo "no data for dashboard query $query" >&2; exit 1; }
    done
}

sleep 5 # increase() needs a baseline scrape
pay same
alert firing RetryproofConflict pay same no-order-guard
sleep 7; check_panels stat # healthy panels must show 0 rather than no data

fault psp '[{"operation":"refund","do":"lose_request"}]' # gives the refund recovery panel data
admin conflicts | awk 'NR > 1 { print $1 }' | while read -r duplicate; do
  curl -sS -o /dev/null "$url/payments/$duplicate/refunds" -H 'Authorization: Bearer demo-operator' \
    -H 'Idempotency-Key: duplicate' -d '{"amount":3000}'
  admin dismiss "$duplicate" --reason refunded >/dev/null
done
alert resolved RetryproofConflict true

fault push '{"kind":"reject","next":1000}'
alert firing RetryproofNotificationsFailing pay
curl -sS -o /dev/null -X DELETE "$url/outside/push/_emulator/faults"

fault psp '[{"operation":"charge","do":"rate_limited","always":true}]'
alert firing RetryproofHighErrorRate pay
curl -sS -o /dev/null -X DELETE "$url/outside/psp/_emulator/faults"

fault psp '[{"operation":"charge","do":"error_500"}]'
stuck=$(curl -sS "$url/payments" -H 'Authorization: Bearer demo-u1' -H 'Idempotency-Key: stuck' \
  -d '{"order_id":"stuck","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}' | grep -o 'pay_[a-z0-9]*' | head -1)
alert firing RetryproofOutcomeUnknown retry
# VOID is rejected until the search has been empty for a minute after the last call.
i=0; until admin resolve "$stuck" --state VOID --reason 'the processor has no charge' >/dev/null; do ((i++ < 60)); sleep 5; done

sqlite3 "$dir/data/ledger.db" 'alter table retryproof_inbox rename to away'
alert firing RetryproofConsumerStalled pay
"$dir/retryproof-payments" migrate --store "$store" up >/dev/null
alert resolved RetryproofConsumerStalled true

nats=$(ss -ltnpH "sport = :${RETRYPROOF_TEST_NATS##*:}" | grep -o 'pid=[0-9]*' | head -1)
kill -STOP "${nats#pid=}"
alert firing RetryproofOutboxBacklog pay
kill -CONT "${nats#pid=}"
alert resolved RetryproofOutboxBacklog true
for name in NotificationsFailing HighErrorRate OutcomeUnknown; do alert resolved "Retryproof$name" true; done # before the restart resets their counters

kill -9 "$server"; wait "$server" 2>/dev/null || true
alert firing RetryproofDown true
start "${url#http://}"
alert resolved RetryproofDown true
for ((i = 0; ; i++)); do # in-flight messages are redelivered within a minute
  if "$dir/retryproof-payments" audit --store "$store" >"$dir/audit" && ! grep -q outstanding "$dir/audit"; then break; fi
  ((i < 90)) || { cat "$dir/audit" >&2; exit 1; }
  sleep 1
done
check_panels timeseries
echo "each drilled alert fired and resolved, every panel has data, and each payment was credited once"
