# A short run of every fuzz target.

# Every fuzz target for a second or more, on one core. Their committed inputs are part of
# every `go test`; this looks a little further. Only CI_WHOLE adds the tag and the guidance by coverage,
# since compiling for them takes longer than all of CI's short runs.
step_fuzz() {
	local packages package counters flags seconds
	packages=$(packages_with '^func Fuzz' $CI_ONLY)
	[[ $CI_ONLY != ./... ]] || packages+=" $(grep -rl --include='*_test.go' '^func Fuzz' ./cmd ./contrib | xargs dirname | sort -u)"
	if [[ -z "$packages" ]]; then
		echo 'no fuzz targets'
		return
	fi
	make_work
	# Only a target's package and those below it get the coverage counters; with -fuzz all
	# that it imports would be compiled once more. -l saves more in compiling than it costs these short runs.
	counters='-gcflags=./...=-d=libfuzzer -l -dwarf=false'
	for package in $packages; do
		if [[ -z $CI_WHOLE ]]; then
			flags=()
		elif [[ $package == ./cmd/* || $package == ./contrib/* ]]; then
			flags=("$counters") # These modules have the store compiled without the tag.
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
	# Up to Go 1.26 the end of -fuzztime itself may be reported as a failure
	# (go.dev/issue/75804): that one message, and no failing input.
	elif grep -q '^ *context deadline exceeded$' <<<"$log" && ! grep -qE 'Failing input|panic|hung or terminated' <<<"$log"; then
		echo "ok $1 $2 ended with go.dev/issue/75804, no failing input"
	else
		printf 'FAIL %s %s\n%s\n' "$1" "$2" "$log"
		return 1
	fi
}
