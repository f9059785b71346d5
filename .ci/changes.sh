# Decides which slow checks a run needs, by comparing the working tree with the last release. That release has passed
# all of them.

# files_changed reports whether a file that matches the git pathspecs $@ differs from the last release. Everything
# counts as changed at the sizes full and torture, and in a clone without history.
files_changed() {
	[[ $run_size == quick ]] || return 0
	git diff --quiet "$(tools/released.sh --commit)" -- "$@" 2>/dev/null || return 0
	[[ -n $(git ls-files --others --exclude-standard -- "$@") ]]
}

# package_changed reports whether the package in the directory $1, its tests, or any code that they import has changed.
# Package effort does not count, since it only selects the size of a test.
package_changed() {
	local dirs dir imported=()
	dirs=$(go list -deps -test -f '{{if and .Module .Module.Main}}{{.Dir}}{{end}}' "$1") || return 0
	while read -r dir; do
		[[ $dir == */internal/test/effort ]] || imported+=(":(glob).${dir#"$PWD"}/*.go")
	done <<<"$dirs"
	files_changed go.mod ":(glob)$1/*.go" "$1/testdata" || files_changed "${imported[@]}" ':(exclude)*_test.go'
}

# peers_changed reports whether a change could break the benchmarks' code for other databases, whose compilation takes
# minutes. That code depends on its own packages and on what they import from bench. The step released guards what
# they use of the store.
peers_changed() {
	local dir packages=()
	for dir in $(peer_packages); do
		packages+=("bench/$dir/*.go")
	done
	files_changed go.mod {bench,tools,contrib/resp}/go.mod bench/go.sum bench/internal "${packages[@]}"
}

# peer_packages lists the directories in bench that have code for other databases.
peer_packages() {
	(cd bench && grep -rlE --include='*.go' '^//go:build .*(peers|dragonboat)' . | xargs -n 1 dirname | sort -u)
}
