# What the steps share.

# With this tag tests can switch rules off, and freed memory faults. The steps race and simulation
# have it, and fuzz with CI_WHOLE. The others go without, as a user's program does.
tags=-tags=invariants

# The peers of the benchmarks are analysed here, and run by `make torture`. Without the last tag
# Pebble has Zstandard compiled from C.
peer_tags=-tags=peers,dragonboat,pebblegozstd

# GOGC for the compiler, the linker and the analysers: a sixth less time for more memory.
tool_gc=400

# Nobody attaches a debugger here, and stack traces need no DWARF. The tests keep their own GOGC.
# The go command runs one compiler for each core, and each takes a sixth less time if it has only one thread.
# With -trimpath the build cache serves a clone in another directory, and the builds of released versions.
# The large libraries that only tests and benchmarks use take longer to optimise than they ever run here.
if [[ ${GOFLAGS-} != *-dwarf=* ]]; then
	GOFLAGS="$(go env GOFLAGS) -trimpath -gcflags=all=-dwarf=false '-toolexec=env GOGC=$tool_gc GOMAXPROCS=1'"
	for library in github.com/{redis,cockroachdb,nats-io,lni,jackc} go.etcd.io; do
		GOFLAGS+=" '-gcflags=$library/...=-N -l -dwarf=false'"
	done
	export GOFLAGS
fi

# With -trimpath, a nested module compiles the store again under its own version of the path. The race and
# replayable builds share nothing with other steps, so they turn it off and compile the store only once.
in_place=-trimpath=false

# The programs of deploy are built without cgo. If all are, they share what is compiled. The step race needs it.
export CGO_ENABLED=0

cores=$(getconf _NPROCESSORS_ONLN)
if command -v nproc >/dev/null; then
	cores=$(nproc) # which knows how many of them this process may use
fi

# show prints a command and runs it.
show() {
	printf '+ %s\n' "$*"
	"$@"
}

# modules lists the directories of the modules nested below this one.
modules() {
	find . -mindepth 2 -name go.mod -not -path '*/testdata/*' -exec dirname {} \; | sort
}

# has_packages tells whether the module in the directory $1 holds a Go package.
has_packages() {
	[[ -n "$(go list -C "$1" ./... 2>/dev/null)" ]]
}

# packages_with lists the directories of those of the packages $2... in which a line of a
# Go file matches the pattern $1.
packages_with() {
	local dir
	go list -f '{{.Dir}}' "${@:2}" | while read -r dir; do
		if grep -qE "$1" "$dir"/*.go; then
			echo ".${dir#"$PWD"}"
		fi
	done
}

# longest_first puts lsm at the head of a list of packages, so that no core waits for it in the end.
longest_first() {
	awk '$0 == "./lsm" {print; next} {rest = rest $0 "\n"} END {printf "%s", rest}'
}

# tagged lists the packages that have other files with that tag, or that of tools/replayable.sh, than without.
tagged() {
	packages_with '^//go:build .*(invariants|replayable)' "$tags" ./...
}

# on_all_cores calls the function $1 for each line of its input, with the words of the line,
# one call for each core at a time. It fails if one of them does, or if there is no line.
on_all_cores() {
	grep . | xargs -L 1 -P "$cores" bash .ci/run --call "$1"
}

# make_work sets work to a directory that lasts as long as the step.
make_work() {
	work=$(mktemp -d)
	export work
	trap 'rm -rf "$work"' EXIT
}

# binary is where the step keeps the compiled tests of the package in the directory $1.
binary() {
	echo "$work/${1//[.\/]/_}.test"
}
