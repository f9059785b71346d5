# The steps that run "go test" as it is, in this module and in the nested ones.

step_nested() {
	for module in $(modules); do
		echo "in $module:"
		if has_packages "$module"; then
			show go vet -C "$module" "$peer_tags" ./...
			show go test -C "$module" -vet=off -count=1 -timeout 15m ./...
		fi
	done
	show go mod verify -C tools
}

# The packages whose tests take only a sample in a plain `go test`: here they have every
# crash point of the engine, every state of the searches, the long tests and the rolling upgrade.
step_thorough() {
	show env KVSTORE_THOROUGH=1 go test -vet=off -count=1 -timeout 20m -skip '^TestSim[A-Z]' $(packages_with 'effort\.(Of|Long|Thorough)' ./... | longest_first)
}

# What the README tells a newcomer to run. Last, so that its results close the log.
step_test() {
	show go test -vet=off -count=1 -timeout 10m $CI_ONLY
}
