# The steps that run plain "go test" in this module and the nested modules.

step_nested() {
	show redis-server --version # The install step provides it. Without it, the tests against Redis would be skipped.
	show valkey-server --version
	show go mod download -C contrib/s3 # TestTutorial runs "go mod tidy" offline.
	for module in $(modules); do
		echo "in $module:"
		has_packages "$module" || continue
		if [[ $module == ./bench ]] && peers_changed; then
			with_unoptimised_peers show go vet -C "$module" "$peer_tags" ./...
		else
			show go vet -C "$module" ./...
		fi
		show go test -C "$module" -vet=off -count=1 -timeout 15m ./...
	done
	show go mod verify -C tools
}

# The long tests of these packages search the states of models or small data structures that rarely change. CI runs
# those tests if their code has changed since the last release.
searched='^./(crdt|gossip|merkle|replica|ring|internal/(check|paxos|topology|test/scaletest))$'

# beyond_quick matches the files of tests that a plain `go test` omits or only samples.
beyond_quick='effort\.(ChooseByLevel|SkipInQuickRun|SkipUnlessSystemRun|IsThoroughRun)|^//go:build .*system'

# step_thorough runs those tests in full: the whole-system tests, every crash point of the engine, the long tests, the
# state searches and the rolling upgrade. The simulations and the counts of costs have their own steps.
step_thorough() {
	local packages package full=() unchanged=() status=0
	local test=(go test -vet=off -count=1 -timeout 40m -skip "^TestSim[A-Z]|$cost_tests")
	packages=$(packages_with "$beyond_quick" ./... | longest_first)
	for package in $packages; do
		if [[ $package =~ $searched ]] && ! package_changed "$package"; then
			unchanged+=("$package")
		else
			full+=("$package")
		fi
	done
	show env KVTEST_SIZE=full "${test[@]}" "${full[@]}" || status=1
	if ((${#unchanged[@]} > 0)); then
		echo 'These packages have not changed since the last release, so their long tests are skipped:'
		show "${test[@]}" "${unchanged[@]}" || status=1
	fi
	return "$status"
}

# step_system runs the README's command for the whole-system tests. A run of all steps omits it, because thorough,
# simulation and test cover its tests.
step_system() {
	show go test -tags=system -vet=off -count=1 -timeout 20m $CI_ONLY
}

cost_tests='^Test(Path|Hint)Cost$'

# step_costs counts the system calls and allocations of a call. The counts depend on the machine and its load, so a
# plain `go test` skips these tests, and no other step runs beside them.
step_costs() {
	show env KVTEST_SIZE=full go test -vet=off -count=1 -run "$cost_tests" ./internal/test/nodetest
}

# step_test runs the README's command for the quick tests. It runs last, so that its results end the log.
step_test() {
	[[ $CI_ONLY != ./... ]] || GOFLAGS=${GOFLAGS// -tags=system/} # CI_ONLY may name whole-system packages.
	show go test -vet=off -count=1 -timeout 10m $CI_ONLY
}
