#!/usr/bin/env bash
# Runs the pinned version of a development tool.
#
#   scripts/tool.sh gotestsum|golangci-lint|actionlint|gremlins|apidiff|govulncheck|go [ARG]...
#
# go is Go 1.26, the oldest supported release, which is downloaded if you have another. It builds the programs of
# other projects that need it. golangci-lint and apidiff use it too, because their results depend on the release.
#
# A binary on PATH is used if it has the pinned version. Otherwise the tool is installed once in
# ${XDG_CACHE_HOME:-~/.cache}/retryproof, so it never appears in a go.mod. To use another binary,
# set GOTESTSUM, GOLANGCI_LINT, ACTIONLINT or GREMLINS to its path.
set -euo pipefail

name=${1:-}
if [[ $name =~ ^(go|golangci-lint|apidiff)$ && $(go env GOVERSION) != go1.26.* ]]; then
  export GOTOOLCHAIN=go1.26.8
fi

case $name in
go)
  exec "$@"
  ;;
gotestsum)
  package=gotest.tools/gotestsum version=1.13.0 binary=${GOTESTSUM:-}
  ;;
golangci-lint)
  package=github.com/golangci/golangci-lint/v2/cmd/golangci-lint version=2.12.2 binary=${GOLANGCI_LINT:-}
  ;;
actionlint)
  package=github.com/rhysd/actionlint/cmd/actionlint version=1.7.12 binary=${ACTIONLINT:-}
  ;;
gremlins)
  package=github.com/go-gremlins/gremlins/cmd/gremlins version=0.6.0 binary=${GREMLINS:-}
  ;;
apidiff)
  package=golang.org/x/exp/cmd/apidiff version=0.0.0-20261121134650-e1094eeca1b5 binary=
  ;;
govulncheck)
  package=golang.org/x/vuln/cmd/govulncheck version=1.10.0 binary=
  ;;
*)
  sed -n '2,/^set -/{/^set -/!s/^# \{0,1\}//p;}' "${BASH_SOURCE[0]}" >&2
  exit 2
  ;;
esac
shift

[[ -z $binary ]] || exec "$binary" "$@"
if [[ " $("$name" --version 2>/dev/null || true) " == *[\ v]"$version"[[:space:]]* ]]; then
  exec "$name" "$@"
fi

# The Go version is part of the path because a linter cannot load code from a newer toolchain.
toolchain=$(go env GOVERSION)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/retryproof/$name-$version-$toolchain

# download_linter installs a linter from conda-forge, which is faster than building it.
# golangci-lint must have been built with this release of Go.
download_linter() {
  local prefix=$cache/conda
  [[ $name == *lint ]] && command -v micromamba >/dev/null || return 1
  micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "$name=$version" >&2 || return 1
  [[ $name == actionlint || $("$prefix/bin/$name" --version) == *"built with ${toolchain%.*}."* ]] || return 1
  ln -sf "$prefix/bin/$name" "$cache/$name"
}

if [[ ! -x $cache/$name ]] && ! download_linter; then
  echo "building $name $version in $cache" >&2
  GOBIN=$cache GOGC=400 "$(go env GOROOT)/bin/go" install -ldflags='-s -w' "$package@v$version"
fi
exec "$cache/$name" "$@"
