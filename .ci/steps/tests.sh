# The steps that run plain "go test" in this module and the nested modules.

step_nested() {
	show redis-server --version # The install step provides it. Without it, the tests against Redis would be skipped.
	show valkey-server --version
	show go mod download -C contrib/s3 # TestTutorial runs "go mod tidy" offline.
	for module in $(modules); do
		echo "in $module:"
		if has_packages "$module"; then
			show go vet -C "$module" "$peer_tags" ./...
			show go test -C "$module" -vet=off -count=1 -timeout 15m ./...
		fi
	done
	show go mod verify -C tools
}

# The long tests of these packages search the states of models or small data structures that rarely change. CI skips
# those tests unless CI_WHOLE is set.
searched='^./(crdt|gossip|merkle|replica|ring|topology|internal/(check|paxos|test/scaletest))$'

# step_thorough runs in full the tests that a plain `go test` only samples: every crash point of the engine, the long
# tests and the rolling upgrade. CI_WHOLE adds the packages in $searched.
step_thorough() {
	local packages
	packages=$(packages_with 'effort\.(ChooseByLevel|SkipInQuickRun|IsThoroughRun)' ./... | longest_first)
	[[ $CI_WHOLE ]] || packages=$(grep -vE "$searched" <<<"$packages")
	show env KVSTORE_THOROUGH=1 go test -vet=off -count=1 -timeout 20m -skip "^TestSim[A-Z]|$cost_tests" $packages
}

cost_tests='^Test(Path|Hint)Cost$'

# step_costs counts the system calls and allocations of a call. The counts depend on the machine and its load, so a
# plain `go test` skips these tests, and no other step runs beside them.
step_costs() {
	show go test -vet=off -count=1 -run "$cost_tests" ./internal/test/nodetest
}

# step_test runs the test command from the README. It runs last, so that its results end the log.
step_test() {
	show go test -vet=off -count=1 -timeout 10m $CI_ONLY
}
