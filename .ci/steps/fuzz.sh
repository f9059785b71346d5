# A short run of every fuzz target.

# step_fuzz runs every fuzz target on one core, to go a little beyond the committed inputs that `go test` runs. Every
# run tries the same mutations, so that an unrelated change cannot fail. The larger sizes try new inputs instead, with
# the invariants tag and coverage guidance. Compiling for those takes longer than all the short runs together.
step_fuzz() {
	local packages package counters flags seconds
	packages=$(packages_with '^func Fuzz' $CI_ONLY)
	[[ $CI_ONLY != ./... ]] || packages+=" $(grep -rl --include='*_test.go' '^func Fuzz' ./cmd ./contrib | xargs dirname | sort -u)"
	if [[ -z "$packages" ]]; then
		echo 'no fuzz targets'
		return
	fi
	make_work
	[[ $run_size != quick ]] || write_fuzz_overlay
	# Instrument only the target's package and its subpackages, because -fuzz would recompile all of its imports.
	# Disabling inlining (-l) saves more compile time than it costs in these short runs.
	counters='-gcflags=./...=-d=libfuzzer -l -dwarf=false'
	for package in $packages; do
		if [[ $run_size == quick ]]; then
			flags=(-overlay="$work/overlay.json")
		elif [[ $package == ./cmd/* || $package == ./contrib/* ]]; then
			flags=("$counters") # For these modules, the store is already compiled without the tag.
		else
			flags=("$counters" "$tags")
		fi
		show go test -C "$package" -c "${flags[@]}" -vet=off -o "$(binary "$package")" .
		"$(binary "$package")" -test.list '^Fuzz' | sed "s|^|$package |" >>"$work/targets"
	done
	seconds=$((FUZZ_SECONDS * cores / $(wc -l <"$work/targets")))
	((seconds >= 1)) || seconds=1
	sed "s/\$/ $seconds/" "$work/targets" | on_all_cores fuzz
}

# write_fuzz_overlay makes Go's fuzzer mutate each committed input equally often. It would otherwise move to the next
# input every 100 ms, so that a seed's inputs would depend on the machine's speed.
write_fuzz_overlay() {
	local original
	original=$(go env GOROOT)/src/internal/fuzz/fuzz.go
	sed -e 's|timeout: workerFuzzDuration,|timeout: 0, // overlaid|' \
		-e '/ peekInput(/,/^}/s|\(input.limit = \)c.opts.Limit / .*|\1max(1, c.opts.Limit/int64(len(c.corpus.entries))-1) // overlaid|' \
		"$original" >"$work/fuzz.go"
	if [[ $(grep -c '// overlaid$' "$work/fuzz.go") != 2 ]]; then
		echo "this version of Go has another $original; adapt write_fuzz_overlay" >&2
		return 1
	fi
	printf '{"Replace": {"%s": "%s"}}\n' "$original" "$work/fuzz.go" >"$work/overlay.json"
}

# fuzz_inputs prints the number of inputs for a target of the package $1. Targets that work on a node or a simulated
# disk take milliseconds for each input, and get fewer.
fuzz_inputs() {
	case $1 in
	./gateway | ./internal/backup/archive | ./lsm/internal/wal | ./lsm/vfs) echo $(((FUZZ_INPUTS + 4) / 5)) ;;
	*) echo "$FUZZ_INPUTS" ;;
	esac
}

# fuzz runs the target $2 of the package $1 on the seed's inputs, or on new inputs for $3 seconds.
fuzz() {
	local log cache limit
	cd "$1"
	if [[ $run_size != quick ]]; then
		limit=$3s
		cache=$(go env GOCACHE)/fuzz/$(go list)
	else
		limit=$(fuzz_inputs "$1")x
		cache=$(binary "$1").cache # The inputs that earlier runs have found would change this one.
		export GODEBUG=${GODEBUG:+$GODEBUG,}fuzzseed=$FUZZ_SEED
	fi
	if log=$("$(binary "$1")" -test.run='^$' -test.fuzz="^$2\$" -test.fuzztime="$limit" -test.fuzzminimizetime=10x \
		-test.fuzzcachedir="$cache" -test.parallel=1 -test.timeout=5m 2>&1); then
		echo "ok $1 $2, $SECONDS s, $(grep -o 'execs: [0-9]*' <<<"$log" | tail -n 1 || true)"
	# Up to Go 1.26, reaching -fuzztime can be reported as a failure (go.dev/issue/75804). In that case the log contains
	# only the deadline message and no failing input.
	elif grep -q '^ *context deadline exceeded$' <<<"$log" && ! grep -qE 'Failing input|panic|hung or terminated' <<<"$log"; then
		echo "ok $1 $2 ended with go.dev/issue/75804, no failing input"
	else
		printf 'FAIL %s %s\n%s\n' "$1" "$2" "$log"
		return 1
	fi
}
