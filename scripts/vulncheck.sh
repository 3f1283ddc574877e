#!/usr/bin/env bash
# Runs govulncheck on the module in the current directory, and fails if an upgrade would fix a finding.
#
#   scripts/each-module.sh "$PWD/scripts/vulncheck.sh" [GOVULNCHECK-FLAG]...
#
# A finding without a fix is only printed. A release needs green CI, so it would block every release.
set -euo pipefail

# The workspace selects the newest version that any module requires, which would hide an old one.
export GOWORK=off

status=0
report=$("$(dirname "${BASH_SOURCE[0]}")/tool.sh" govulncheck "$@" ./...) || status=$?
echo "$report"

readonly FOUND_VULNERABILITIES=3
[[ $status == "$FOUND_VULNERABILITIES" ]] || exit "$status"

fixes=$(sed -n 's/^ *Fixed in: //p' <<<"$report" | sort -u)
[[ $fixes == N/A ]] || exit "$status"
echo "::warning::$PWD: govulncheck reports vulnerabilities that have no fix; review them before a release"
