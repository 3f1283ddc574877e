#!/usr/bin/env bash
# Releases all modules under one version.
#
#   scripts/release.sh v1.2.3               # check CI, build, tag locally and print the command that publishes the tags
#   scripts/release.sh --try v1.2.3 [DIR]   # dry run: tag a clone, kept in DIR if given, and go install from it
#
# A release needs Go, Git and the GitHub CLI. It leaves the binaries in dist/v1.2.3, and pushes nothing.
#
# "go install …@v1.2.3" rejects modules with replace directives, which main needs. The tags
# therefore point to a commit off main in which the modules require each other by version.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

die() {
  echo "release: $*" >&2
  exit 1
}

# require_green_ci checks the latest run for this commit. The full suite needs root on Debian, so
# it is not repeated here.
require_green_ci() {
  local commit conclusion
  command -v gh >/dev/null || die "gh is missing; install the GitHub CLI, and run gh auth login"
  commit=$(git rev-parse HEAD)
  conclusion=$(gh run list --repo "$(git remote get-url origin)" --workflow ci.yml --branch main --commit "$commit" \
    --limit 1 --json conclusion --jq '.[].conclusion') || die "cannot read the result of CI; check gh auth status"
  [[ $conclusion == success ]] || die "CI has not passed for $commit (${conclusion:-not started or not finished}); wait for a green run"
}

# require_patched_go rejects a Go whose standard library, which the binaries include, has known vulnerabilities.
require_patched_go() {
  local have minor patch
  have=$(go env GOVERSION)
  if [[ $have =~ ^go1\.([0-9]+)\.([0-9]+) ]]; then
    minor=${BASH_REMATCH[1]} patch=${BASH_REMATCH[2]}
    ((minor > 27 || minor == 27 && patch >= 3 || minor == 26 && patch >= 12)) && return
  fi
  die "the binaries would be built with $have; use Go 1.26.12, 1.27.3 or a later patch, as with GOTOOLCHAIN=go1.27.3"
}

try=no
if [[ ${1:-} == --try ]]; then
  try=yes
  shift
fi
version=${1:-}
[[ $version =~ ^v(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)(-[0-9A-Za-z.-]+)?$ ]] || die "expected a version, such as v0.1.0"
[[ $version == v[01].* ]] || die "$version: from v2 on, the modules' paths have to end in the major version"
[[ -z ${2:-} || $2 == /* && ! -e $2 ]] || die "$2: expected an absolute path that does not exist"
[[ -z $(git status --porcelain) ]] || die "commit or stash your changes first"
[[ -z $(git tag --list "$version" "*/$version") ]] ||
  die "$version is already tagged; use the next version or, if it was never pushed, run: git tag -d \$(git tag --list $version '*/$version')"

if [[ $try == no ]]; then
  require_patched_go
  [[ $(git branch --show-current) == main ]] || die "releases are made from main"
  git fetch --quiet origin main
  [[ $(git rev-parse HEAD) == "$(git rev-parse FETCH_HEAD)" ]] || die "main differs from origin/main; push or pull first"
  # The tags are not on main, so git pull does not fetch those that another maintainer has pushed.
  published=$(git ls-remote --tags origin "$version")
  [[ -z $published ]] || die "$version is already published and is immutable; use the next version"
  grep -qF "## [${version#v}]" CHANGELOG.md || die "CHANGELOG.md has no section for ${version#v}"
  ! git grep -n 'no release yet' -- '*.md' || die "remove the advice above; see https://github.com/retryproof/retryproof/blob/main/CONTRIBUTING.md#before-the-first-release"
  require_green_ci
fi

tmp=$(mktemp -d "${TMPDIR:-/tmp}/retryproof-release.XXXXXX")
cleanup() {
  chmod -R u+w "$tmp" # the module cache is read-only
  rm -rf "$tmp"
}
trap cleanup EXIT

git clone --quiet --no-hardlinks . "$tmp/tree"
root=$(go list -m -f '{{.Path}}' github.com/retryproof/retryproof)

# tag_name DIR: prints a module's tag. Go expects the directory as a prefix.
tag_name() { if [[ $1 == . ]]; then echo "$version"; else echo "${1#./}/$version"; fi; }

tags=()
while IFS= read -r directory; do
  edits=()
  while IFS= read -r path; do
    edits+=("-dropreplace=$path" "-require=$path@$version")
  done < <(cd "$directory" && GOWORK=off go mod edit -json | sed -n 's|^[[:space:]]*"Path": "\('"$root"'[^"]*\)",\{0,1\}$|\1|p' | sort -u |
    grep -vxF "$(sed -n 's/^module //p' go.mod)" || true)
  [[ ${#edits[@]} -eq 0 ]] || (cd "$tmp/tree/$directory" && go mod edit "${edits[@]}")
  tags+=("$(tag_name "$directory")")

  # Otherwise a build at the tag downloads this module and changes go.work.sum, so its version gets "+dirty".
  module=$(sed -n 's/^module //p' "$directory/go.mod")
  (cd "$tmp/tree" && go work edit "-replace=$module@$version=$directory")
done < <(scripts/each-module.sh | grep -vE '^\./(examples|test)$') # no other module requires these

cd "$tmp/tree"
! grep -rnE --include=go.mod --exclude-dir={bench,examples,test} '^replace|=> \.' . || die "the replace directives above were not removed"
git config user.name "$(git -C "$OLDPWD" config user.name || echo retryproof)"
git config user.email "$(git -C "$OLDPWD" config user.email || echo retryproof@localhost)"
git commit --quiet --all --message "Release $version"
for tag in "${tags[@]}"; do git tag --annotate --message "$tag" "$tag"; done

if [[ $try == yes ]]; then
  echo "release: installing $root/cmd/...@$version from the copy" >&2
  # Resolve dependencies from the local cache and our modules from the clone. The flags match
  # scripts/build.sh so that both share the build cache.
  GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$tmp/tree.insteadOf" GIT_CONFIG_VALUE_0="https://$root" \
    GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)" GOPRIVATE=$root GOMODCACHE=$tmp/modules GOWORK=off GOBIN=$tmp/bin CGO_ENABLED=0 \
    bash -c "cd / && go install -trimpath $root/cmd/retryproof@$version $root/cmd/retryproof-payments@$version"
  "$tmp/bin/retryproof" version
  "$tmp/bin/retryproof-payments" version
  if [[ -n ${2:-} ]]; then
    mv "$tmp/tree" "$2"
    echo "release: to go get it, run:"
    printf '  export GOMODCACHE=%q GOPRIVATE=%q GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=%q GIT_CONFIG_VALUE_0=%q\n' \
      "$2.modules" "$root" "url.file://$2.insteadOf" "https://$root"
  fi
  exit
fi

# The tags leave the clone only once every platform builds, because a pushed tag cannot be corrected.
scripts/build.sh || die "the build failed, so nothing was tagged"

cd - >/dev/null
mkdir -p dist
rm -rf "dist/$version"
mv "$tmp/tree/dist" "dist/$version"
git fetch --quiet "$tmp/tree" "${tags[@]/#/refs/tags/}" 'refs/tags/*:refs/tags/*'
echo "release: built dist/$version, and tagged ${#tags[@]} modules as $version. To publish them (irreversible), run:"
echo "  git push --atomic origin ${tags[*]/#/refs/tags/}"
