#!/usr/bin/env bash
# Records both runs of the demo as the README's animation. It needs Go and Chromium.
#
#   scripts/record-demo.sh [PORT]      # for the demo's server; 18080 by default
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
address=127.0.0.1:${1:-18080}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

go build -C cmd -ldflags=-s -o "$work/demo" ./retryproof-demo
go build -C test -ldflags=-s -o "$work/record" ./browser/record

"$work/demo" serve --listen "$address" --data "$work/data" --log-level error >/dev/null &
server=$!
trap 'kill "$server" || true; wait; rm -rf "$work"' EXIT
"$work/record" "http://$address" docs/img/demo.gif
