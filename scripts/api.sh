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

# The patterns share the module, but a minor release may change them.
changes=$(apidiff -incompatible "$RECORD" "$MODULE" | sed -E "\#^- (\./|package $MODULE/)patterns/#d")
[[ -z $changes ]] || {
  printf 'api: incompatible changes; if they are intended, run scripts/api.sh --update\n%s\n' "$changes" >&2
  exit 1
}
