# The targets are short names; what CI runs is in .ci/run, step by step.

.PHONY: check test race fuzz sim hunt thorough bench bench-engine torture cover ci

# Before a commit: the steps of CI that find most.
check:
	CI_WHOLE=1 bash .ci/run format vet staticcheck imports race fuzz simulation thorough

# The tests of "go test ./...", with the invariant checks turned on.
test:
	go test -tags=invariants ./...

race:
	bash .ci/run race

# FUZZ_SECONDS=600 make fuzz looks longer; ten minutes are shared by all targets.
fuzz:
	CI_WHOLE=1 bash .ci/run fuzz

# SEEDS=10000 make sim runs more simulated clusters.
sim:
	CI_WHOLE=1 bash .ci/run simulation

# All simulations on new seeds, until it is stopped. Failures are kept in hunt/.
hunt:
	nice tools/hunt.sh

# Every crash point of the engine, the state searches, the rolling upgrade.
thorough:
	CI_WHOLE=1 bash .ci/run thorough

# The demo and the tests under Wine, on arm64 under qemu, and on 386. ONLY="windows ./lsm/..." runs a part.
.PHONY: elsewhere
elsewhere:
	tools/elsewhere.sh $(ONLY)

# Micro-benchmarks beside the code. Comparisons with other stores are in bench/.
bench:
	go test -run '^$$' -bench . -benchmem ./...

# The engine beside Pebble: under an hour on two quiet cores; replaces
# bench/engine/results. Other flags only print, unless they include -out: ENGINE=-quick
# takes a minute, ENGINE=-long hours, ENGINE="-workloads fill,ycsb" measures a part.
bench-engine: ENGINE ?= -deadline 50m -timeout 3m -disk 8 -out results
bench-engine:
	cd bench/engine && go run -tags peers . $(ENGINE)

# The long forms of the tests: all crash points, many seeds, large clusters, real
# processes, power cuts. Takes hours; prints what it did, and says what it could not run on this machine.
# First what CI abridges: builds for other platforms, a trial release, the demo, guided fuzzing, the long tests under the detector.
torture:
	CI_WHOLE=1 DEMO_FILES=0 bash .ci/run crossbuild release demo fuzz
	go test -race -count=1 -timeout 2h -run . ./lsm/...
	go test -race -short -tags=invariants -count=1 -timeout 2h -run . ./...
	go test -C cmd/kvctl -race -count=1 ./...
	go test -C contrib/resp -race -short -tags=invariants -count=1 ./...
	KVSTORE_TORTURE=1 bash .ci/run deploy power
	KVSTORE_TORTURE=1 go test -C cmd/kvctl -count=1 -timeout 1h -v -run TestPlatform . -handover 1000
	KVSTORE_TORTURE=1 go test -C bench -tags peers,dragonboat -count=1 -p 1 ./...
	go test -C contrib/resp -count=1 -timeout 2h -v -run TestGeneratedScripts . -scripts 100000
	KVSTORE_TORTURE=1 go test -C contrib/resp -tags=invariants -count=1 -timeout 2h -v ./internal/defaults
	KVSTORE_TORTURE=1 go test -v -tags=invariants -count=1 -timeout 24h ./...

cover:
	go test -coverpkg=./... -coverprofile=cover.out ./...
	go tool cover -func=cover.out | tail -n 1

ci:
	bash .ci/run

# Three real nodes under a steady load, for two hours or as in SOAK=8h. Fails unless memory,
# disk, bucket, goroutines and descriptors are level in the second half.
.PHONY: soak
soak: SOAK ?= 2h
soak:
	go test -count=1 -timeout 0 -v -run 'TestSoak$$' ./internal/test/soak -soak $(SOAK)
