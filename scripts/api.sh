#!/usr/bin/env bash
# Fails if the library's API has changed incompatibly since test/testdata/library.export was recorded.
#
#   scripts/api.sh [--update]
#
# Update the record for each release, and for an intended break, which also needs a changelog entry.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly MODULE=github.com/retryproof/retryproof RECORD=test/testdata/library.export
apidiff() { GOWORK=off scripts/tool.sh apidiff -m "$@" 2> >(grep -v "^Ignoring internal" >&2); }

if [[ ${1:-} == --update ]]; then
  GOFLAGS=-trimpath apidiff -w "$RECORD" "$MODULE"
  exit
fi

# The patterns and the helpers that the stability page lists share the module, but are not stable. apidiff
# names an object as ./PACKAGE.NAME, or as NAME in the root package.
helpers=$(cd docs && sed -n '/^### Helpers in stable packages/,/^## /p' reference/stability.md | grep -oE '\b[a-z]+(\.[A-Z][A-Za-z]*)+' |
  sed -E 's/^retryproof\.//; s#^[a-z]#./&#' | paste -sd '|' -)
changes=$(apidiff -incompatible "$RECORD" "$MODULE" | sed -E "\#^- (\./|package $MODULE/)patterns/#d; \#^- ($helpers)[.:]#d")
[[ -z $changes ]] || {
  printf 'api: incompatible changes; if they are intended, run scripts/api.sh --update\n%s\n' "$changes" >&2
  exit 1
}
