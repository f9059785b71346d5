# A short run of every fuzz target.

# step_fuzz runs every fuzz target on one core for at least a second, to go a little beyond the committed inputs that
# `go test` runs. The invariants tag and coverage guidance are used only with CI_WHOLE, because compiling for them
# takes longer than all the short runs together.
step_fuzz() {
	local packages package counters flags seconds
	packages=$(packages_with '^func Fuzz' $CI_ONLY)
	[[ $CI_ONLY != ./... ]] || packages+=" $(grep -rl --include='*_test.go' '^func Fuzz' ./cmd ./contrib | xargs dirname | sort -u)"
	if [[ -z "$packages" ]]; then
		echo 'no fuzz targets'
		return
	fi
	make_work
	# Instrument only the target's package and its subpackages, because -fuzz would recompile all of its imports.
	# Disabling inlining (-l) saves more compile time than it costs in these short runs.
	counters='-gcflags=./...=-d=libfuzzer -l -dwarf=false'
	for package in $packages; do
		if [[ -z $CI_WHOLE ]]; then
			flags=()
		elif [[ $package == ./cmd/* || $package == ./contrib/* ]]; then
			flags=("$counters") # For these modules, the store is already compiled without the tag.
		else
			flags=("$counters" "$tags")
		fi
		show go test -C "$package" -c "${flags[@]}" -vet=off -ldflags=-w -o "$(binary "$package")" .
		"$(binary "$package")" -test.list '^Fuzz' | sed "s|^|$package |" >>"$work/targets"
	done
	seconds=$((FUZZ_SECONDS * cores / $(wc -l <"$work/targets")))
	((seconds >= 1)) || seconds=1
	sed "s/\$/ $seconds/" "$work/targets" | on_all_cores fuzz
}

# fuzz runs the target $2 of the package $1 for $3 seconds.
fuzz() {
	local log
	cd "$1"
	if log=$("$(binary "$1")" -test.run='^$' -test.fuzz="^$2\$" -test.fuzztime="$3s" -test.fuzzminimizetime=10x \
		-test.fuzzcachedir="$(go env GOCACHE)/fuzz/$(go list)" -test.parallel=1 -test.timeout=5m 2>&1); then
		echo "ok $1 $2, $3 s, $(grep -o 'execs: [0-9]*' <<<"$log" | tail -n 1 || true)"
	# Up to Go 1.26, reaching -fuzztime can be reported as a failure (go.dev/issue/75804). In that case the log contains
	# only the deadline message and no failing input.
	elif grep -q '^ *context deadline exceeded$' <<<"$log" && ! grep -qE 'Failing input|panic|hung or terminated' <<<"$log"; then
		echo "ok $1 $2 ended with go.dev/issue/75804, no failing input"
	else
		printf 'FAIL %s %s\n%s\n' "$1" "$2" "$log"
		return 1
	fi
}
