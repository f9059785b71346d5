# Settings and functions shared by the CI steps.

# The invariants tag lets tests disable safety rules, and makes any access to freed memory crash. The race and
# simulation steps use it, as does fuzz for new inputs. Other steps build without it, like a user's program.
tags=-tags=invariants

# These tags add the other databases to the benchmarks. CI only analyses that code, and `make torture` runs it.
# pebblegozstd stops Pebble from compiling Zstandard from C.
peer_tags=-tags=peers,dragonboat,pebblegozstd

# This GOGC value makes the analysers take a sixth less time, at the cost of more memory.
tool_gc=400

# These flags speed up the builds:
# - DWARF and symbol tables are omitted, because CI uses no debugger and stack traces do not need them.
# - The compiler, linker and vet collect no garbage below 1 GiB. -toolexec sets this for them only, not for the tests.
# - The go command runs one compiler per core, and each takes a sixth less time with a single thread.
# - -trimpath lets clones in other directories, and builds of released versions, share the build cache.
# - The Redis client is not optimised, which would take longer than it runs. Add no other pattern here, since each one
#   slows every go command down.
if [[ ${GOFLAGS-} != *-dwarf=* ]]; then
	GOFLAGS="$(go env GOFLAGS) -trimpath -gcflags=all=-dwarf=false -ldflags=-s '-toolexec=env GOGC=off GOMEMLIMIT=1GiB GOMAXPROCS=1'"
	GOFLAGS+=" '-gcflags=github.com/redis/...=-N -l -dwarf=false'"
	export GOFLAGS
fi

# The system tag adds the whole-system tests, also for "go list" and the analysers. It recompiles no library code.
[[ $GOFLAGS == *-tags=system* ]] || GOFLAGS+=' -tags=system'

# With -trimpath, each nested module recompiles the store under its own version of the path. The race and replayable
# builds share nothing with other steps, so they disable -trimpath and compile the store only once.
in_place=-trimpath=false

# The deploy step builds without cgo. Disabling cgo everywhere lets the steps share compiled packages. The race step
# enables it again.
export CGO_ENABLED=0

cores=$(getconf _NPROCESSORS_ONLN)
if command -v nproc >/dev/null; then
	cores=$(nproc) # nproc counts only the cores that this process may use.
fi

# This command calls a function of these scripts in a new process.
call=(env KVTEST_SIZE="$run_size" bash .ci/run --call)

# show prints a command and runs it.
show() {
	printf '+ %s\n' "$*"
	"$@"
}

# with_unoptimised_peers runs the command $@ without optimising the other databases, which CI only analyses.
with_unoptimised_peers() {
	local library flags=$GOFLAGS
	for library in github.com/{cockroachdb,nats-io,lni,jackc} go.etcd.io; do
		flags+=" '-gcflags=$library/...=-N -l -dwarf=false'"
	done
	GOFLAGS=$flags "$@"
}

# modules lists the directories of the modules nested below this one.
modules() {
	find . -mindepth 2 -name go.mod -not -path '*/testdata/*' -exec dirname {} \; | sort
}

# has_packages reports whether the module in the directory $1 contains a Go package.
has_packages() {
	[[ -n "$(go list -C "$1" ./... 2>/dev/null)" ]]
}

# packages_with searches the packages $2... and lists the directories in which a Go file matches the pattern $1.
packages_with() {
	local dir
	go list -f '{{.Dir}}' "${@:2}" | while read -r dir; do
		if grep -qE "$1" "$dir"/*.go; then
			echo ".${dir#"$PWD"}"
		fi
	done
}

# longest_first moves lsm, the slowest package, to the front of a list, so that it does not run alone at the end.
longest_first() {
	awk '$0 == "./lsm" {print; next} {rest = rest $0 "\n"} END {printf "%s", rest}'
}

# tagged lists the packages whose set of files depends on the build tag $1, given the system tag.
tagged() {
	packages_with "^//go:build (.* && )?!?$1" "-tags=system,$1" ./...
}

# on_all_cores calls the function $1 once per input line, with the line's words as arguments. It runs one call per
# core at a time. It fails if any call fails or the input is empty.
on_all_cores() {
	grep . | xargs -L 1 -P "$cores" "${call[@]}" "$1"
}

# make_work sets $work to a temporary directory that is removed when the step ends.
make_work() {
	work=$(mktemp -d)
	export work
	trap 'rm -rf "$work"' EXIT
}

# binary prints the path of the compiled test binary for the package in the directory $1.
binary() {
	echo "$work/${1//[.\/]/_}.test"
}
