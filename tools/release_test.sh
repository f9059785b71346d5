#!/usr/bin/env bash
# Renames the module in a copy of the work tree, releases it to a local git repository, and installs from there as a
# user would. Dependencies come from the local module cache, so the installation needs no network.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

fail() {
	echo "FAIL: $*" >&2
	exit 1
}

# refuses checks that releasing version $2 fails with a message that contains $1.
refuses() {
	local said
	! said=$(tools/release.sh "$2" 2>&1) && [[ $said == *"$1"* ]] || fail "the release of $2 was not refused with \"$1\": $said"
}

old=$(awk '$1 == "module" {print $2; exit}' go.mod)
module=release.invalid/team/store.git # The .git suffix stops Go from asking the host for the repository type.
version=v0.99.0 # The test needs a version that differs from the current one.
go mod download -C cmd/kvctl
go mod download -C contrib/resp
go mod download -C contrib/s3
go mod download -C contrib/telemetry
go mod download
cache=$(go env GOMODCACHE)/cache/download

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/clone" "$work/user"
git ls-files -z -co --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$work/clone"
export GIT_CONFIG_GLOBAL=$work/gitconfig GIT_CONFIG_NOSYSTEM=1
git config --global user.name test
git config --global user.email test@release.invalid
git config --global "url.file://$work/.insteadOf" "https://release.invalid/team/"
git config --global protocol.allow never
git config --global protocol.file.allow always
git init -q --bare -b main "$work/store.git"

cd "$work/clone"
git init -q -b main
git remote add origin "$work/store.git"
git add -A
[[ $old != example.com/* ]] || refuses set-module-path "$version"
tools/set-module-path.sh "$module"
! git grep -nF "$old" || fail "the old path is left"
refuses "another version" "$version"
sed -i.old "s/Version = .*/Version = \"$version\"/" internal/base/release/release.go
rm internal/base/release/release.go.old
refuses "commit them" "$version"
git commit -qam rename
refuses "give a version" 0.99.0
refuses "give a version" v2.0.0
push=$(tools/release.sh "$version" | tail -n 1)
refuses exists "$version"
$push -q

export GOPROXY=file://$cache GONOPROXY=$module GOSUMDB=off GOMODCACHE=$work/modules GOBIN=$work/bin GOWORK=off
# With -trimpath, dependencies hit the build cache of the last run, although they are unpacked to a new directory.
GOFLAGS="$(go env GOFLAGS) -modcacherw -trimpath"
export GOFLAGS

# Check that a clone of the release builds from its own files.
[[ -z $(git status --porcelain) && $(git rev-parse HEAD) == $(git rev-parse "$version") ]] || fail "the release has changed the clone"
[[ $(go list -C cmd/kvctl -f '{{.Dir}}' "$module") -ef . ]] || fail "kvctl in a clone is not built from that clone"

cd "$work/user"
quickly="-gcflags=$module/...=-N -l"
go install "$quickly" "$module/cmd/kvctl@$version"
[[ $("$GOBIN/kvctl" --version) == *"$version"* ]] || fail "kvctl does not tell its version"
go mod init user
go get "$module/contrib/resp@$version"
printf 'package user\n\nimport _ "%s/contrib/resp"\n' "$module" >user.go
go build "$quickly" .
[[ $(go list -m -f '{{.Version}}' "$module") == "$version" ]] || fail "contrib/resp does not require the store of its own version"
go mod download "$module/contrib/telemetry@$version"
grep -qF "$module $version" "$GOMODCACHE/$module/contrib/telemetry@$version/go.mod" || fail "contrib/telemetry does not require the store of its own version"
echo "ok"
