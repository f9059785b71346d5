# The tests under the race detector.

# These tests have one caller, and are about amounts of data or about answering as Redis does. Others take the
# same paths under the race detector and with the tag, and `make torture` runs these so too.
unraced='TooLargeIsRefusedAtOnce|CostOfFirstState|OpenFilesStay|ScanDoesBoundedWork|AStepCostsWhatItsCommandsDo'
unraced+='|ScriptsAnswerAsInRedis|GeneratedScriptsAnswerAsInRedis|EditsOfASetInOneStepAreThoseOfRedis'

# These packages share little memory of their own, or only through packages whose tests run here. `make torture` has them.
unraced_packages='autoscale|backup|deploy/test|examples/.*|vclock|lsm/internal/(table|manifest)'
unraced_packages+='|internal/(backup/archive|paxos|test/.*)'
# Nearly all tests of these are simulations, which this step would compile and then leave out.
unraced_packages+='|internal/(coord/owner|inspect|repair|repair/hints)'
# These take minutes under the detector. The step takes a choice of their tests.
unraced_packages+='|lsm|internal/backup/archiver'

# one_caller prints a pattern for the tests in the directory $1 that start no goroutine, nor are named for an overlap.
one_caller() {
	awk '/^func / {test = $2 ~ /^Test/ ? substr($2, 1, index($2, "(") - 1) : ""}
		/^[[:space:]]+go [[:alpha:]]|\.Go\(/ || test ~ /During|Beside|While|Race/ {test = ""}
		/^}/ && test {names = names "|" test; test = ""}
		END {print "^(" substr(names, 2) ")$"}' "$1"/*_test.go
}

# The race detector is for packages that start goroutines or share memory, themselves or in
# their tests. -short leaves out the simulations, which have their own step, and the sweeps
# of lsm. The tests of contrib/resp/internal/script start no goroutine; those of contrib/resp share its cache.
step_race() {
	local packages outside race=(-race -short "$in_place" -vet=off "$tags" -count=1)
	[[ $CI_ONLY == ./... ]] || unraced_packages= # Who names a package wants it tested.
	packages=$(packages_with '^[[:space:]]+go [[:alpha:]]|\.Go\(|^(import|[[:space:]]).*"(sync|sync/atomic|testing/synctest)"$' $CI_ONLY |
		awk -v left_out="^./($unraced_packages)\$" '$0 !~ left_out' | longest_first)
	if [[ -z "$packages" ]]; then
		echo 'no package with goroutines'
		return
	fi
	# By default the detector sleeps for a second when a process ends, and maps new shadow
	# memory for every large buffer: those page faults are half the time of lsm's crash tests.
	export GORACE='atexit_sleep_ms=0 clear_shadow_mmap_threshold=4194304'
	export CGO_ENABLED=1
	make_work
	outside=$(hiding TestGoFiles)
	show go test "${race[@]}" "$outside" -timeout 20m -skip "^Test(Sim[A-Z]|(SearchDefences|SeededBugs|$unraced)\$)" $packages
	show go test "${race[@]}" "$(hiding XTestGoFiles)" "${two_sided[@]}"
	[[ $CI_ONLY == ./... ]] || return 0
	show go test "${race[@]}" -skip "$(one_caller lsm)" ./lsm
	# Of the long tests, these share the most memory between goroutines.
	show go test "${race[@]}" "$outside" -run '^Test(Checkpoint|BrokenStreams|ManyWatches|Expect|ChangeOverTCP)$' \
		./transport ./internal/{watch,cluster,backup/restore,repair/move}
	show go test "${race[@]}" "$outside" -run '^Test(WritesNeverWaitForTheBucket|AServiceSurvivesAFullStop|RestoreResumes)$' ./internal/backup/archiver
	show go test -C contrib/resp "${race[@]}" -skip "^Test($unraced)\$" .
}
