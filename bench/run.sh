#!/usr/bin/env bash
# Builds and runs the comparison on temporary PostgreSQL, NATS and Kafka servers.
#
#   bench/run.sh [-only REGEXP] [-rounds N] [-latency 1ms] [-out PATH]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
go -C cmd/retryproof-payments build -o "$dir/retryproof-payments" .
GOWORK=off go -C bench build -o "$dir/bench" .

scripts/services.sh run --only postgres,nats,kafka -- \
  "$dir/bench" -binary "$dir/retryproof-payments" -out bench/results "$@"
