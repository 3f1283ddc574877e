#!/usr/bin/env bash
# Alternately kills the message broker and retryproof under load. Every payment must end with
# exactly one charge, one credit and one notification.
#
#   scripts/kill-queue.sh SERVICE[,postgres] [FLAG]...
#   scripts/kill-queue.sh aws [FLAG]...
#
# SERVICE is kafka or rabbitmq. The database is SQLite unless ",postgres" is appended. With aws,
# the DynamoDB and SQS emulators are killed in turn. Flags are passed to cmd/retryproof/kill9,
# for example --kills 20 --seed 7.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[[ ${1:-} =~ ^[a-z]+(,postgres)?$ ]] || {
  sed -n '2,/^set -/{/^set -/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2
  exit 2
}
service=$1
shift
tmp=$(mktemp -d "${TMPDIR:-/tmp}/retryproof-kill.XXXXXX")
trap 'rm -rf "$tmp"' EXIT
go build -o "$tmp/retryproof" ./cmd/retryproof
go build -o "$tmp/kill9" ./cmd/retryproof/kill9
if [[ $service == aws ]]; then
  cat >"$tmp/crash" <<EOF
#!/usr/bin/env bash
if mkdir '$tmp/odd' 2>/dev/null; then exec "\$RETRYPROOF_TEST_DYNAMODB_CRASH"; fi
rmdir '$tmp/odd'
exec "\$RETRYPROOF_TEST_SQS_CRASH"
EOF
  chmod 755 "$tmp/crash"
  # shellcheck disable=SC2016 # services.sh sets these
  AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test scripts/services.sh run --only dynamodb,sqs -- bash -c '
    exec "$1/kill9" --binary "$1/retryproof" --crash "$1/crash" --heal 10m \
      --store "dynamodb://eu-central-1/payments?endpoint=$RETRYPROOF_TEST_DYNAMODB&partitions=1" \
      --queue "sqs://eu-central-1/events?endpoint=$RETRYPROOF_TEST_SQS" "${@:2}"' - "$tmp" "$@"
  exit
fi
# shellcheck disable=SC2016 # services.sh sets these
scripts/services.sh run --only "$service" -- bash -c '
  url=RETRYPROOF_TEST_${1^^} crash=RETRYPROOF_TEST_${1^^}_CRASH
  exec "$2/kill9" --binary "$2/retryproof" --store "${RETRYPROOF_TEST_POSTGRES:-}" --queue "${!url}" --crash "${!crash}" "${@:3}"' \
  - "${service%,postgres}" "$tmp" "$@"
