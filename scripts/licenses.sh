#!/usr/bin/env bash
# Prints the licenses and notices of all code in the release binaries. It fails if a module has none.
#
#   scripts/licenses.sh OS/ARCH...
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
: "${1:?expected a platform, such as linux/amd64}"

# section TITLE FILE
section() {
  printf '======== %s ========\n\n' "$1"
  cat "$2"
  echo
}

format='{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}'
modules=$(for platform in "$@"; do
  CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} \
    go list -deps -f "$format" ./cmd/retryproof ./cmd/retryproof-payments || exit
done | LC_ALL=C sort -u)

section retryproof LICENSE

# Some distributions move Go's license out of GOROOT. The golang.org/x modules have the same text.
go_license=$(go env GOROOT)/LICENSE
[[ -f $go_license ]] || go_license=$(go list -m -f '{{.Dir}}' golang.org/x/time)/LICENSE
section "The Go standard library" "$go_license"

while read -r module directory; do
  # Subdirectories may hold copied code with a license of its own.
  files=$(cd "$directory" && find . -type f ! -name '*.go' ! -name '*.sh' ! -path '*/testdata/*' \
    \( -iname '*licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -path '*/.*' | LC_ALL=C sort)
  if [[ -z $files ]]; then
    echo "licenses: $module has no license file" >&2
    exit 1
  fi
  while read -r file; do section "$module/${file#./}" "$directory/$file"; done <<<"$files"
done <<<"$modules"
