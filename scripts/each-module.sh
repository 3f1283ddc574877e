#!/usr/bin/env bash
# Runs a command in every Go module of the workspace and fails if any run fails.
#
#   scripts/each-module.sh CMD [ARG]...
#   scripts/each-module.sh            # prints the directories
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

rc=0
while IFS= read -r mod; do
  directory=$(dirname "$mod")
  if [[ $# -eq 0 ]]; then
    echo "$directory"
    continue
  fi
  printf '== %s\n' "$directory" >&2
  (cd "$directory" && "$@") </dev/null || rc=1
done < <(find . -name go.mod -not -path '*/node_modules/*' -not -path '*/testdata/*' -not -path './.retryproof/*' \
  -not -path './bench/*' -not -path './examples/engines/*' | LC_ALL=C sort)
exit "$rc"
