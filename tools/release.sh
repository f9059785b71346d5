#!/usr/bin/env bash
# Tags the current commit as a release of the store, the contrib modules and kvctl.
#
#   tools/release.sh v0.9.0
#
# It changes no file and no branch, and pushes nothing. See docs/internals/releasing.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

nested=(contrib/resp contrib/s3 contrib/telemetry cmd/kvctl)

fail() {
	echo "tools/release.sh: $*" >&2
	exit 2
}

version=${1-}
module=$(awk '$1 == "module" {print $2; exit}' go.mod)
number='(0|[1-9][0-9]*)'
word="($number|[0-9]*[A-Za-z-][0-9A-Za-z-]*)"
[[ $# == 1 && $version =~ ^v[01]\.$number\.$number(-$word(\.$word)*)?$ ]] ||
	fail "give a version such as v0.9.0 or v1.0.0-rc.1; from v2 on Go wants other module paths"
[[ $module != example.com/* ]] ||
	fail "nobody can fetch $module; run tools/set-module-path.sh with the real path, and commit"
grep -qF "Version = \"$version\"" internal/base/release/release.go ||
	fail "the programs would tell another version; set $version in internal/base/release/release.go, and commit"
[[ -z $(git status --porcelain) ]] || fail "the work tree has changes; commit them first"
tags=("$version" "${nested[@]/%//$version}")
for tag in "${tags[@]}"; do
	! git show-ref -q --verify "refs/tags/$tag" || fail "the tag $tag exists; Go keeps what it has fetched, so take a new version"
done

# In a clone, the nested modules use replace directives, which go install rejects and go get ignores. Their tags
# therefore point to a separate commit in which they require the released version instead.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export GIT_INDEX_FILE=$work/index
git read-tree HEAD
for dir in "${nested[@]}"; do
	cp "$dir/go.mod" "$work/go.mod"
	for own in "$module" "${nested[@]/#/$module/}"; do
		if grep -qF "$own v0.0.0" "$work/go.mod"; then
			go mod edit -dropreplace="$own" -require="$own@$version" "$work/go.mod"
		fi
	done
	! grep -q '^replace' "$work/go.mod" || fail "$dir/go.mod replaces a module that is not released with it; remove that"
	git update-index --cacheinfo "100644,$(git hash-object -w "$work/go.mod"),$dir/go.mod"
done
commit=$(git commit-tree -p HEAD -m "release: the nested modules require $version" "$(git write-tree)")

# Create all tags atomically.
{
	echo "create refs/tags/$version $(git rev-parse HEAD)"
	printf "create refs/tags/%s $commit\n" "${tags[@]:1}"
} | git update-ref --stdin

# A detached HEAD has no branch to push. The tags then carry the commits.
branch=$(git branch --show-current)
echo "tagged; to publish it:"
echo "  git push --atomic origin ${branch:+HEAD }${tags[*]}"
