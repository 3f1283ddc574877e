#!/usr/bin/env bash
# Tests .golangci.yml on a generated module. A mistyped glob would silently disable a rule, so
# each rule must report its violation here and accept the legal cases.
set -euo pipefail
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
module=github.com/retryproof/retryproof

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
cd -P "$tmp"
cp "$repo/.golangci.yml" .
printf 'module %s\n\ngo 1.26\n' "$module" >go.mod

# code LINTER DIR SOURCE adds a file that LINTER must report, or that must pass if LINTER is "ok".
# With suffix=_test, it adds a test file.
count=0
code() {
  local file=$2/case$((count += 1))${suffix:-}.go
  mkdir -p "$2"
  printf '// Package p is a test case.\npackage p\n\n%b\n' "$3" >"$file"
  [[ $1 == ok ]] || echo "${file#./} $1" >>want
}

# imports LINTER FROM TO adds a file in FROM that imports a package below TO.
imports() {
  suffix='' code ok "$3/leaf" ''
  code "$1" "$2" "import _ \"$module/$3/leaf\" // test case"
}

for library in . admin clock contrib/gin idempotency internal/engine queue/kafka store; do
  for above in patterns payments payments/sim cmd; do imports depguard "$library" "$above"; done
  imports ok "$library" internal
done
layers=(. patterns payments payments/sim cmd examples bench test)
for i in {0..5}; do # bench is not linted
  for above in "${layers[@]:i+1}"; do suffix=_test imports depguard "${layers[i]}" "$above"; done
  suffix=_test imports ok test "${layers[i + 1]}"
done
for user in payments payments/ledger cmd/retryproof/internal/proxy; do
  imports depguard "$user" internal
  imports ok "$user" idempotency
done
imports ok cmd/retryproof/internal/proxy cmd/retryproof/internal
imports depguard patterns/notify payments
imports ok queue/kafka/kafkastream patterns/stream
imports depguard queue/kafka/kafkastream payments
imports depguard payments payments/sim
for above in app httpapi repair totals; do imports depguard payments "payments/$above"; done
for job in repair totals; do imports depguard "payments/$job" payments/httpapi; done
imports ok payments/httpapi payments/repair
imports ok payments/sim payments
imports ok payments/sim internal
imports ok payments/sim/story store/memory
imports depguard store/postgres store/sqlite
imports depguard payments queue/kafka
imports depguard store/postgres internal/engine
imports depguard idempotency store/storetest
imports depguard idempotency internal/testing/apptest
imports ok internal/testing/testservice clock/clocktest
imports ok queue/queuetest clock/clocktest

code forbidigo . 'import "time"\n\nvar _ = time.Now'
code forbidigo payments 'import "math/rand/v2"\n\nvar _ = rand.IntN(2)'
code forbidigo payments/repair 'import "time"\n\nvar _ = time.Now'
code forbidigo payments/sim 'import "crypto/rand"\n\nvar _ = rand.Reader'
code forbidigo payments/sim/story 'import "sync"\n\nvar _ sync.WaitGroup'
code forbidigo saga 'import c "context"\n\nvar _ = c.WithTimeout'
code ok payments 'import "math/rand/v2"\n\nfunc _(r *rand.Rand) int { return r.IntN(2) }'
code ok store/postgres 'import "time"\n\nvar _ = time.Now'

code godox style '// TODO: finish'
code revive style 'func Undocumented() {}'
code revive style "$(printf 'var _ int\\n%.0s' {1..500})"
code funlen style "func _() {\n$(printf '_ = 1\\n%.0s' {1..101})}"
code ok style "func _() {\n$(printf '_ = 1\\n%.0s' {1..100})}"

"$(go env GOROOT)/bin/gofmt" -w .
GOWORK=off GOLANGCI_LINT_CACHE=$PWD/.cache "$repo/scripts/tool.sh" golangci-lint run \
  --issues-exit-code=0 --enable-only=depguard,forbidigo,funlen,godox,revive ./... >output
sed -n 's/^\([^:]*\.go\):.*(\([a-z]*\))$/\1 \2/p' output | sort -u >got

if ! sort want | diff - got; then
  echo "lint configuration: '<' was not reported, '>' was reported wrongly" >&2
  exit 1
fi
echo "lint configuration: all $(grep -c . want) planted violations were reported"
