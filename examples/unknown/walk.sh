#!/usr/bin/env bash
# Demonstrates how the payment service resolves unknown outcomes: a voided key, a delayed
# request, a lost refund response and a manual resolution. It prints requests and responses,
# and exits at the first unexpected response. It requires curl.
#
# Start the demo with its default settings:
#
#   go run ./cmd/retryproof-demo
#
# Then, in another terminal:
#
#   examples/unknown/walk.sh [http://127.0.0.1:8080]
set -euo pipefail

base=${1:-http://127.0.0.1:8080}
run=$(date +%s)-$$ # makes keys and order IDs unique to this run
buyer='Authorization: Bearer demo-u1'
operator='Authorization: Bearer demo-operator'
json='Content-Type: application/json'
body= status=

step() { printf '\n== %s\n' "$*"; }
fail() { printf 'walk.sh: %s\n' "$*" >&2; exit 1; }

# request METHOD PATH [CURL ARG]... sends a request and sets $status and $body.
request() {
  local method=$1 path=$2 text
  shift 2
  printf '%s %s\n' "$method" "$path"
  text=$(curl -sS -X "$method" "$base$path" -w '\n%{http_code}' "$@")
  status=${text##*$'\n'} body=${text%$'\n'*}
  printf '  %s %s\n' "$status" "${body%$'\n'}"
}

# expect STATUS TEXT exits unless the last response has STATUS and contains TEXT.
expect() {
  [[ $status == "$1" ]] || fail "got status $status, want $1"
  [[ $body == *"$2"* ]] || fail "response does not contain $2"
}

# field NAME prints a JSON string field of the last response.
field() { sed -n 's/.*"'"$1"'": *"\([^"]*\)".*/\1/p' <<<"$body" | head -n 1; }

# pay KEY ORDER submits a payment of 30.00 USD.
pay() {
  request POST /payments -H "$buyer" -H "Idempotency-Key: $1" \
    -d '{"order_id":"'"$2"'","amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}'
}

# fault RULES injects comma-separated JSON fault rules into the provider emulator.
fault() {
  request POST /outside/psp/_emulator/faults -H 'Content-Type: application/json' -d "[$1]"
  expect 200 faults
}

# poll_until TEXT COMMAND... runs COMMAND up to 50 times, until the response contains TEXT.
poll_until() {
  local text=$1 i
  shift
  for i in $(seq 50); do
    "$@" >/dev/null
    [[ $body == *"$text"* ]] && { printf '  %s\n' "${body%$'\n'}"; return; }
    sleep 0.2
  done
  fail "response does not contain $text after $i attempts: $body"
}

step "1. Resolving a key that the server has never received voids it"
request POST /payments/resolve -H "$buyer" -H "Idempotency-Key: lost-$run"
expect 200 '"state":"VOID"'

step "2. The original request arrives late and is permanently rejected"
pay "lost-$run" "late-$run"
expect 409 '"code":"void"'

step "3. A payment with a new key succeeds"
pay "new-$run" "order-$run"
expect 201 '"state":"SUCCEEDED"'
payment=$(field id)
request POST /payments/resolve -H "$buyer" -H "Idempotency-Key: new-$run"
expect 200 '"state":"SUCCEEDED"'

step "4. A refund response is lost, and recovery resolves the outcome"
fault '{"operation":"refund","do":"lose_reply"},{"operation":"refund","do":"webhook_never"}'
request POST "/payments/$payment/refunds" -H "$buyer" -H "Idempotency-Key: refund-$run" -d '{"amount":1000}'
expect 202 '"state":"PROCESSING"'
poll_until '"state":"SUCCEEDED"' request GET "/payments/$payment/refunds" -H "$buyer"
request POST "/payments/$payment/refunds" -H "$buyer" -H "Idempotency-Key: refund-$run" -d '{"amount":1000}'
expect 201 '"state":"SUCCEEDED"'
request GET "/payments/$payment" -H "$buyer"
expect 200 '"refunded":1000'

step "5. Refunds cannot exceed the amount paid"
request POST "/payments/$payment/refunds" -H "$buyer" -H "Idempotency-Key: excess-$run" -d '{"amount":2001}'
expect 422 '"code":"limit-exceeded"'

step "6. The provider charges but returns 500, and its search is down, so the outcome stays unknown"
fault '{"operation":"charge","do":"error_500","when":"after"},{"operation":"charge","do":"webhook_never"}'
fault '{"operation":"search","do":"error_500","always":true}'
pay "stuck-$run" "stuck-$run"
expect 202 '"state":"PROCESSING"'
stuck=$(field id)
request GET '/admin/work.json?state=unknown' -H "$operator"
expect 200 "$stuck"

step "7. An operator cannot void the payment, but finds its charge at the provider and records it"
# resolve FIELDS submits a resolution of the payment with the given JSON fields.
resolve() {
  request POST /admin/actions.json -H "$operator" -H "$json" \
    -d '{"kind":"resolve","targets":["'"$stuck"'"],"reason":"ticket 4711",'"$1"'}'
}
resolve '"outcome":"VOID"'
expect 200 '"status":"failed"'
request GET /outside/psp/_emulator/charges
body=$(tr -d '\n' <<<"$body" | tr '{' '\n' | grep "$stuck") || fail "the provider has no charge for $stuck"
# The search cannot confirm the charge, so the resolution has to be forced.
resolve '"outcome":"SUCCEEDED","reply":"'"$(field intent)"'","force":true'
expect 200 '"status":"done"'
expect 200 '"actor":"operator demo"'
resolve '"outcome":"FAILED","force":true'
expect 200 '"status":"failed"'
pay "stuck-$run" "stuck-$run"
expect 201 '"state":"SUCCEEDED"'
request DELETE /outside/psp/_emulator/faults
expect 200 faults

step "8. Reconciliation compares today's payments with the provider's records"
request POST /admin/reconcile.json -H "$operator" -H "$json" -d '{"day":"'"$(date -u +%F)"'","reason":"daily check"}'
expect 200 '"differences"'
step "done"
