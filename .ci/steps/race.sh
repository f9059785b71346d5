# The tests under the race detector.

# These tests have one caller, and are about amounts of data or about answering as Redis does. Others take the
# same paths under the race detector and with the tag, and `make torture` runs these so too.
unraced='TooLargeIsRefusedAtOnce|CostOfFirstState|OpenFilesStay|ScanDoesBoundedWork|AStepCostsWhatItsCommandsDo'
unraced+='|ScriptsAnswerAsInRedis|GeneratedScriptsAnswerAsInRedis|EditsOfASetInOneStepAreThoseOfRedis'

# These packages share little memory of their own, or only through packages whose tests run here. `make torture` has them.
unraced_packages='autoscale|backup|deploy/test|examples/.*|vclock|lsm/internal/(table|manifest)'
unraced_packages+='|internal/(backup/archive|paxos|test/.*)'
# Nearly all tests of these are simulations, which this step would compile and then leave out.
unraced_packages+='|internal/(coord/owner|inspect/integration|repair/integration|repair/hints)'
# This package takes minutes under the detector, so the step runs a selection of its tests.
unraced_packages+='|internal/backup/archiver/integration'

# concurrent_code matches Go files that start goroutines, share memory or open whole nodes.
concurrent_code='^[[:space:]]+go [[:alpha:]]|\.Go\(|^package integration_test$'
concurrent_code+='|^(import|[[:space:]]).*"(sync|sync/atomic|testing/synctest)"$'

# The race detector is for packages that start goroutines or share memory, themselves or in
# their tests. -short leaves out the simulations, which have their own step, and the sweeps
# of lsm. The tests of contrib/resp/internal/script start no goroutine; those of contrib/resp share its cache.
step_race() {
	local packages race=(-race -short "$in_place" -vet=off "$tags" -count=1)
	[[ $CI_ONLY == ./... ]] || unraced_packages= # Who names a package wants it tested.
	packages=$(packages_with "$concurrent_code" $CI_ONLY |
		awk -v left_out="^./($unraced_packages)\$" '$0 !~ left_out' | longest_first)
	if [[ -z "$packages" ]]; then
		echo 'no package with goroutines'
		return
	fi
	# By default the detector sleeps for a second when a process ends, and maps new shadow
	# memory for every large buffer: those page faults are half the time of lsm's crash tests.
	export GORACE='atexit_sleep_ms=0 clear_shadow_mmap_threshold=4194304'
	export CGO_ENABLED=1
	show go test "${race[@]}" -timeout 20m -skip "^Test(Sim[A-Z]|(SearchDefences|SeededBugs|$unraced)\$)" $packages
	[[ $CI_ONLY == ./... ]] || return 0
	# Of the long tests, these share the most memory between goroutines.
	show go test "${race[@]}" -run '^Test(Checkpoint|BrokenStreams|ManyWatches|Expect|ChangeOverTCP)$' \
		./transport ./internal/backup/restore ./internal/{watch,cluster,repair/move}/integration
	show go test "${race[@]}" -run '^Test(WritesNeverWaitForTheBucket|AServiceSurvivesAFullStop|RestoreResumes)$' \
		./internal/backup/archiver/integration
	show go test -C contrib/resp "${race[@]}" -skip "^Test($unraced)\$" .
}
