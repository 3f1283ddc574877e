#!/usr/bin/env bash
# Installs retryproof as a file of deploy/ says. While buyers pay it is killed and then upgraded, and a token is
# withdrawn. At the end every tap must be one charge, one credit and one notification.
#
#   scripts/installs.sh compose|systemd|kubernetes [OLD]
#
# OLD is the checkout of the version that runs first; this one by default.
#
# compose     needs a Docker engine with Compose, and port 8080.
# systemd     boots this machine's systemd in a container.
# kubernetes  runs a cluster of one node, and needs a Docker engine to build its images.
#
# The last two need root on Linux. They run in namespaces of their own, so that their network, mounts and processes end with them.
#
# shellcheck disable=SC2317 # functions are called by until_true
set -euo pipefail
old=$(cd "${2:-$(dirname "${BASH_SOURCE[0]}")/..}" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/services.sh
source scripts/services.sh
say() { printf 'installs: %s\n' "$*" >&2; }
kind=${1:-}
[[ -f scripts/installs/$kind.sh ]] || die "say which: scripts/installs.sh compose|systemd|kubernetes [OLD]"

api=http://127.0.0.1:8080 processor=http://127.0.0.1:8070
export STRIPE_API_KEY=sk_test_installs STRIPE_WEBHOOK_SECRET=whsec_installs
binary=dist/retryproof-linux-$(go env GOARCH)

# need PROGRAM [PACKAGE]
need() { command -v "$1" >/dev/null || install "${2:-$1}" || die "$1 is missing (Debian: apt-get install ${2:-$1})"; }

# within SECONDS WHAT CMD...: fails, with the log, unless CMD succeeds in time.
within() {
  local end=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { logs 2>&1 | tail -n 40 >&2 || true; die "not in time: $what"; }
    sleep 0.5
  done
}

# apart: goes on in namespaces of its own, with PostgreSQL, NATS and a card processor in them.
apart() {
  if [[ $$ -ne 1 ]]; then
    is_root || die "$kind needs root"
    need ip iproute2
    scripts/services.sh run --only postgres,nats -- true # installs them while there is a network
    unshare --net --mount --pid --fork --mount-proc --kill-child scripts/installs.sh "$kind" "$old"
    exit
  fi
  ip link set lo up
  mount -t tmpfs run /run
  start_postgres
  start_nats
  echo '{"nobody-has-this-token": "nobody"}' >"$dir/nobody.json"
  "$binary" serve --listen 0.0.0.0:8070 --data "$dir/processor" --tokens "$dir/nobody.json" --psp emulator --push emulator >"$dir/processor.log" 2>&1 &
  within 30 "the card processor answers" curl -fs "$processor/readyz"
}

audit() { "$binary" audit --store "$RETRYPROOF_TEST_POSTGRES" --format json; }

# tap BUYER KEY: prints the status of the answer.
tap() {
  curl -s -m 10 -o /dev/null -w '%{http_code}' "$api/payments" -H "Authorization: Bearer $1-has-this-token" -H "Idempotency-Key: $2" \
    -d "{\"order_id\":\"$2\",\"amount\":100,\"currency\":\"USD\",\"payment_method\":\"pm_1\",\"merchant_id\":\"m1\"}" || true
}
answers() { [[ $(tap "$2" "$3") == "$1" ]]; }

# paying CMD...: four buyers tap, each time until they are told that it is paid, from before CMD until after it.
paying() {
  local buyer buyers=() n try
  touch "$dir/paying" && : >"$dir/again"
  for buyer in 1 2 3 4; do
    for ((n = 0; n < 5000; n++)); do
      [[ -f $dir/paying ]] || break
      for ((try = 0; ; try++)); do
        sleep 0.05
        ! answers 201 ann "$1-$buyer-$n" || break
        ((try < 1000)) || exit 1
      done
      echo >>"$dir/paid"
      ((try == 0)) || echo >>"$dir/again"
    done &
    buyers+=("$!")
  done
  sleep 2 && "$@"
  within 120 "it is ready after the $1" curl -fs -m 2 "$api/readyz"
  sleep 2 && rm "$dir/paying"
  for buyer in "${buyers[@]}"; do wait "$buyer" || die "a buyer never got an answer"; done
  say "$1: $(wc -l <"$dir/again") taps had to be sent again"
}

# charges: how many the processor has.
charges() {
  local page after='' n=0
  while page=$(curl -fsS "$processor/v1/payment_intents?limit=100$after" -H "Authorization: Bearer $STRIPE_API_KEY"); do
    n=$((n + $(jq '.data | length' <<<"$page")))
    after=\&starting_after=$(jq -er 'select(.has_more) | .data[-1].id' <<<"$page") || break
  done
  echo "$n"
}
booked() { audit | jq -e "[.payments.succeeded, .credits, .notifications_sent] | all(. == $1)"; }

# Each kind has prepare (with a network), start (the old version, with the tokens in $dir), crash, upgrade, withdraw and logs.
stop() { :; }
# shellcheck source=/dev/null
source "scripts/installs/$kind.sh"

trap 'rc=$?; set +e; stop; (exit $rc); cleanup' EXIT
trap 'exit 130' INT TERM
dir=$(mktemp -d "${TMPDIR:-/tmp}/retryproof-installs.XXXXXX")
mkdir "$dir/sockets" && chmod 755 "$dir"
! is_root || chown -R "$(server_user)" "$dir"
need curl
need jq
[[ $$ -eq 1 ]] || prepare

echo '{"ann-has-this-token": "ann", "bob-has-this-token": "bob"}' >"$dir/tokens.json"
echo '{"olga-has-this-token": "olga"}' >"$dir/operators.json"
start
within 180 "bob pays" answers 201 bob first
echo >"$dir/paid"
paying crash
paying upgrade
answers 201 bob first || die "the first tap is not answered after the upgrade"

echo '{"ann-has-this-token": "ann"}' >"$dir/tokens.json"
withdraw
since=$SECONDS
within 120 "bob's token is withdrawn without a restart" answers 401 bob first
say "a withdrawn token was refused after $((SECONDS - since)) s"

paid=$(wc -l <"$dir/paid")
within 180 "the ledger has $paid payments, credits and notifications" booked "$paid"
[[ $(charges) -eq $paid ]] || die "got $(charges) charges, want $paid"
logs | grep -oE 'level=(WARN|ERROR) msg="[^"]*"' | sort | uniq -c >&2 || true
say "$kind: $paid taps = charges = credits = notifications"
