#!/usr/bin/env bash
# Extracts the source of a released version into DIR, under the current module path. The default is the last
# release, with whose documented programs and data later versions must stay compatible.
#
#   tools/released.sh DIR [VERSION or COMMIT]
#   tools/released.sh --commit [VERSION or COMMIT]   only prints the commit
#
# The source comes from the git history. The exit status is 3 if the clone lacks the release's commit, and callers
# then skip their checks. If CI is set, the status is 1 instead, so that a shallow clone cannot pass unchecked.
set -euo pipefail
case ${2:-0.11.0} in
0.1.0) commit=fd5693a ;;
0.2.0) commit=e582d4f ;;
0.3.0) commit=802ac3c ;;
0.4.0) commit=1afa909e ;;
0.5.0) commit=a66619e4 ;;
0.6.0) commit=3152836e ;;
0.7.0) commit=d828dcc2 ;;
0.8.0) commit=f3054a2c ;;
0.9.0) commit=e0fa8558 ;;
0.10.0) commit=5d6ae0d0 ;;
0.11.0) commit=eb5d0421 ;;
*)
	if ! commit=$(git -C "$(dirname "${BASH_SOURCE[0]}")" rev-parse --quiet --verify --end-of-options "$2^{commit}"); then
		echo "there is no release or commit $2 in this clone" >&2
		exit 2
	fi
	;;
esac
if [[ ${1-} == --commit ]]; then
	echo "$commit"
	exit
fi
dir=$(cd "${1:?usage: tools/released.sh DIR [VERSION]}" && pwd)
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
	echo "the released version, commit $commit, is not in the history of this clone; run git fetch --unshallow" >&2
	[[ -z ${CI-} ]] || exit 1
	exit 3
fi
git archive "$commit" | tar -x -C "$dir"
path=$(awk '$1 == "module" {print $2; exit}' go.mod)
if ! grep -qx "module $path" "$dir/go.mod"; then # The module was renamed after the release.
	git -C "$dir" init -q
	git -C "$dir" add -A
	"$dir/tools/set-module-path.sh" "$path"
fi
