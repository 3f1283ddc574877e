#!/usr/bin/env bash
# Builds release binaries, their licenses and checksums into dist/. With --image, it also builds a
# container image for this machine's architecture, using Docker or Podman.
#
#   scripts/build.sh [--image NAME[:TAG]] [OS/ARCH]...
#
# The default is all platforms or, with --image, only the image's. Binaries are static and
# reproducible. Their version is the commit's tag, or its hash if it has none.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

binaries=(retryproof retryproof-payments)
image=
if [[ ${1:-} == --image ]]; then
  image=${2:?--image needs a name}
  shift 2
fi
here=linux/$(go env GOARCH)
platforms=("$@")
[[ $# -gt 0 || -n $image ]] || platforms=(linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64)
[[ -z $image || " $* " == *" $here "* ]] || platforms+=("$here")

mkdir -p dist
for platform in "${platforms[@]}"; do
  for name in "${binaries[@]}"; do
    file=$name-${platform/\//-}
    [[ $platform != windows/* ]] || file+=.exe
    echo "build: dist/$file" >&2
    CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go build -trimpath -ldflags='-s -w' -o "dist/$file" "./cmd/$name"
  done
done
scripts/licenses.sh "${platforms[@]}" >dist/LICENSES.txt
checksum=(sha256sum)
command -v sha256sum >/dev/null || checksum=(shasum -a 256) # macOS
(cd dist && rm -f SHA256SUMS && "${checksum[@]}" retryproof-* LICENSES.txt >SHA256SUMS)

[[ -n $image ]] || exit 0
if docker info >/dev/null 2>&1; then
  build=(docker build)
else
  command -v podman >/dev/null || {
    echo "build: --image requires a running Docker engine or Podman" >&2
    exit 1
  }
  build=(podman build --format docker) # the OCI format drops HEALTHCHECK
fi
# The modes are set here: COPY --chmod needs BuildKit, which not every engine has.
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
for name in "${binaries[@]}"; do install -m 0555 "dist/$name-${here/\//-}" "$context/$name"; done
install -m 0444 dist/LICENSES.txt "$context"
install -d -m 0700 "$context/root/data"
cp payments/deploy/Dockerfile "$context"
"${build[@]}" --quiet --tag "$image" "$context"
