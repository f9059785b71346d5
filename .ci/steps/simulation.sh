# The step that runs the simulations and the tests with deliberately seeded bugs.

# step_simulation runs the full TestSim* tests, which run whole clusters in simulated time. A simulation is
# single-threaded, so each gets its own process. The use-after-free test runs here because it also needs the
# invariants tag, as do the seeded bugs. Those of the Paxos search run only if its code has changed.
step_simulation() {
	local packages package test status=0 seeded='Defences$|^TestSeededBugs$'
	packages="./lsm ./lsm/internal/offheap ./contrib/resp/internal/defaults"
	packages+=" $(packages_with '^func Test(Sim[A-Z]|SeededBugs)' ./...)"
	if package_changed ./internal/paxos; then
		packages="./internal/paxos $packages"
	fi
	make_work
	for package in $packages; do
		build_simulation "$package"
		"$(binary "$package")" -test.list "^TestSim[A-Z]|^TestStaleAccess\$|$seeded" | sed "s|^|$package |" >>"$work/tests"
	done
	echo "+ $(wc -l <"$work/tests") tests, $cores at a time, with -kvtest.seeds=$SEEDS"
	on_all_cores simulate <"$work/tests" || status=1
	while read -r package test; do
		cat "$(binary "$package").$test"
	done <"$work/tests" | digest | one_table
	return "$status"
}

# build_simulation compiles the tests of the package $1. All clusters use the replayable runtime, so that the store is
# compiled only once.
build_simulation() {
	local output=(-c -o "$(binary "$1")" "$1")
	case $1 in
	./lsm*) # These tests run in real time, and need a runtime that preempts goroutines.
		show go test -vet=off "$tags" "${output[@]}"
		;;
	./internal/test/simulation | ./contrib/*)
		show tools/replayable.sh "$in_place" "${output[@]}"
		;;
	*) # The replayable tag would suspend garbage collection, which long scenarios need.
		show tools/replayable.sh "$in_place" "$tags" "${output[@]}"
		;;
	esac
}

# simulate runs the test $2 of the package $1, and keeps its log beside the binary. The binary has the invariants tag,
# so the size full keeps the small inputs.
simulate() {
	local seeds=
	case $2 in
	TestSimCountsTakenOver) seeds=-kvtest.seeds=$(((SEEDS + 3) / 4)) ;; # Each seed runs six fault storms.
	TestSimEverything | TestSimService) seeds=-kvtest.seeds=$((SEEDS * 20)) ;; # TestSimService runs one scenario per seed.
	TestSimDefaults) seeds=-kvtest.seeds=$((SEEDS * 30)) ;;
	TestSimMoves | TestSimCounter | TestSimBallotsThatLose) seeds=-kvtest.seeds=$((SEEDS * 2)) ;;
	TestSimLiveness*) ;; # With the flag, these would run every cell of their tables on each seed.
	TestSim*) seeds=-kvtest.seeds=$SEEDS ;;
	esac
	cd "$1"
	if ! KVTEST_SIZE=full GOGC=300 "$(binary "$1")" -test.v -test.timeout=40m -test.run="^$2\$" $seeds >"$(binary "$1").$2" 2>&1; then
		echo "FAIL $1 $2, $SECONDS s"
		return 1
	fi
	echo "ok $1 $2, $SECONDS s"
}

# digest removes the start, pass and skip lines from the output of "go test -v". It keeps the names of tests that log
# something, and all output of failures.
digest() {
	awk '/^=== / {name = $0 "\n"; next} /^ *--- (PASS|SKIP)/ {next} /^ / {printf "%s", name; name = ""} {print; fflush()}'
}

# one_table merges the summary tables of all simulation processes and prints the result at the end of the log.
one_table() {
	awk '/^scenario / {head = $0; next}
		/^TestSim[[:alnum:]]* +[0-9]/ {rows = rows $0 "\n"; seeds += $2; calls += $3; failed += $5; next}
		!/^(all +[0-9]|PASS$)/ {print}
		END {printf "%s\n%s%-32s %6d %8d %14s %d\n", head, rows, "all", seeds, calls, "", failed}'
}
