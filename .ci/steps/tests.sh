# The steps that run "go test" as it is, in this module and in the nested ones.

step_nested() {
	show go mod download -C contrib/s3 # TestTutorial runs "go mod tidy" off the network.
	for module in $(modules); do
		echo "in $module:"
		if has_packages "$module"; then
			show go vet -C "$module" "$peer_tags" ./...
			show go test -C "$module" -vet=off -count=1 -timeout 15m ./...
		fi
	done
	show go mod verify -C tools
}

# The long tests of these packages search models or small structures, which seldom change. CI runs only their other tests.
searched='^./(crdt|gossip|merkle|replica|ring|topology|internal/(check|paxos|test/scaletest))$'

# The packages whose tests take only a sample in a plain `go test`: here they have every crash point
# of the engine, the long tests and the rolling upgrade. CI_WHOLE adds the searched packages.
step_thorough() {
	local packages
	packages=$(packages_with 'effort\.(Of|Long|Thorough)' ./... | longest_first)
	[[ $CI_WHOLE ]] || packages=$(grep -vE "$searched" <<<"$packages")
	show env KVSTORE_THOROUGH=1 go test -vet=off -count=1 -timeout 20m -skip '^TestSim[A-Z]' $packages
}

# What the README tells a newcomer to run. Last, so that its results close the log.
step_test() {
	show go test -vet=off -count=1 -timeout 10m $CI_ONLY
}
