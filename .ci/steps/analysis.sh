# The static analysis steps.

platforms=(darwin/arm64 windows/amd64 linux/arm64 linux/386 linux/arm)

step_format() {
	local unformatted
	unformatted=$(gofmt -l .)
	if [[ -n "$unformatted" ]]; then
		printf 'run "gofmt -w" on\n%s\n' "$unformatted"
		return 1
	fi
}

# step_workflows checks the GitHub workflows with actionlint, which comes from conda-forge unless it is installed.
step_workflows() {
	local tools=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore-workflow-tools
	if ! command -v actionlint >/dev/null && [[ ! -e $tools/complete ]]; then
		rm -rf "$tools"
		show micromamba create -q -y -p "$tools" -c conda-forge actionlint
		touch "$tools/complete"
	fi
	PATH=$PATH:$tools/bin show actionlint .github/workflows/*.yml
}

step_vet() {
	show go vet ./...
	analyse_tagged go vet
}

# analyse_tagged runs the analyser $@ on the code behind build tags. It sets one tag at a time, because both together
# would compile and analyse the whole store again.
analyse_tagged() {
	local tag
	for tag in invariants replayable; do
		show "$@" "-tags=system,$tag" $(tagged "$tag")
	done
}

step_staticcheck() {
	local bin
	export GOGC=$tool_gc
	bin=$(mktemp -d)
	trap "rm -rf '$bin'" EXIT
	show go build -C tools -o "$bin/staticcheck" honnef.co/go/tools/cmd/staticcheck
	show "$bin/staticcheck" -tags=system ./...
	analyse_tagged "$bin/staticcheck"
	for module in $(modules); do
		has_packages "$module" || continue
		echo "in $module:"
		if [[ $module != ./bench ]]; then
			(cd "$module" && show "$bin/staticcheck" "$peer_tags" ./...)
		elif peers_changed; then
			(cd "$module" && with_unoptimised_peers show "$bin/staticcheck" "$peer_tags" ./...)
		else
			staticcheck_without_peers "$bin/staticcheck"
		fi
	done
}

# staticcheck_without_peers runs the program $1 on bench. In the packages that have code for other databases, it
# allows unused names, since that code may use them.
staticcheck_without_peers() (
	with_peers=$(peer_packages)
	cd bench
	show "$1" -checks=inherit,-U1000 $with_peers
	show "$1" $(packages_with '^package ' ./... | grep -vxF "$with_peers")
)

# step_imports checks the import graph, the banned calls and the list of dependencies.
step_imports() {
	show go test -vet=off -count=1 ./internal/test/archtest
}

# step_cross only type-checks for other platforms, because a build would recompile the standard library for each.
step_cross() {
	GOGC=$tool_gc show go run tools/crosscheck/main.go "${platforms[@]}"
}

# step_crossbuild builds for all other platforms. `make torture` runs it.
step_crossbuild() {
	local target
	for target in "${platforms[@]}"; do
		show env GOOS="${target%/*}" GOARCH="${target#*/}" go build ./...
	done
}
