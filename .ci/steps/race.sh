# The tests under the race detector.

# unraced lists the tests that this step skips. They have a single caller and check data volumes or Redis
# compatibility. Other tests cover the same code with the race detector and the invariants tag, and `make torture`
# runs these tests that way too.
unraced='TooLargeIsRefusedAtOnce|CostOfFirstState|OpenFilesStay|ScanDoesBoundedWork|AStepCostsWhatItsCommandsDo|EncodedSetIsNotDecoded'
unraced+='|ScriptsAnswerAsInRedis|GeneratedScriptsAnswerAsInRedis|EditsOfASetInOneStepAreThoseOfRedis'

# unraced_packages lists the packages that this step leaves to `make torture`. They share little memory between
# goroutines, or only through packages that are tested here.
unraced_packages='autoscale|backup|deploy/test|examples/.*|vclock|lsm/internal/(table|manifest)'
unraced_packages+='|internal/(backup/archive|paxos|test/.*)'
# Nearly all tests in these packages are simulations, which this step would compile and then skip.
unraced_packages+='|internal/(coord/owner|inspect/integration|repair/integration|repair/hints)'
# This package takes minutes under the detector, so the step runs a selection of its tests.
unraced_packages+='|internal/backup/archiver/integration'

# concurrent_code matches Go files that start goroutines, share memory or open whole nodes.
concurrent_code='^[[:space:]]+go [[:alpha:]]|\.Go\(|^package integration_test$'
concurrent_code+='|^(import|[[:space:]]).*"(sync|sync/atomic|testing/synctest)"$'

# step_race runs the race detector on packages whose code or tests start goroutines or share memory. The simulations have
# their own step. They and lsm's exhaustive sweeps skip themselves in this build, with effort.SkipInRaceRun. The tests of
# contrib/resp/internal/script start no goroutines, but the tests of contrib/resp use its cache concurrently.
step_race() {
	local packages race=(-race "$in_place" -vet=off "$tags" -count=1)
	[[ $CI_ONLY == ./... ]] || unraced_packages= # Never skip a package that CI_ONLY names.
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
	show go test "${race[@]}" -timeout 40m -skip "^Test(Sim[A-Z]|(SearchDefences|SeededBugs|$unraced)\$)" $packages
	[[ $CI_ONLY == ./... ]] || return 0
	# Also run the long tests that share the most memory between goroutines.
	show env KVTEST_SIZE=full go test "${race[@]}" -run '^Test(Checkpoint|BrokenStreams|ManyWatches|Expect|ChangeOverTCP)$' \
		./transport ./internal/backup/restore ./internal/{watch,cluster,repair/move}/integration
	show env KVTEST_SIZE=full go test "${race[@]}" -run '^Test(WritesNeverWaitForTheBucket|AServiceSurvivesAFullStop|RestoreResumes)$' \
		./internal/backup/archiver/integration
	show go test -C contrib/resp "${race[@]}" -skip "^Test($unraced)\$" .
}
