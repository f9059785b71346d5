# These targets are shortcuts. The CI steps themselves are defined in .ci/run.

.PHONY: check test race fuzz sim hunt thorough bench bench-engine torture cover ci

# Runs the CI steps that find the most bugs. Use it before a commit.
check:
	KVTEST_SIZE=full bash .ci/run format vet staticcheck imports race fuzz simulation thorough

# Runs the quick and the whole-system tests with the invariant checks turned on.
test:
	go test -tags=invariants ./...

# Adds new exported names to the list of those that are promised.
.PHONY: api
api:
	go test ./internal/test/archtest -run '^TestAPI$$' -rewrite

race:
	bash .ci/run race

# Runs all fuzz targets on new inputs. FUZZ_SECONDS=600 make fuzz divides ten minutes among them.
fuzz:
	KVTEST_SIZE=full bash .ci/run fuzz

# SEEDS=10000 make sim runs more simulated clusters.
sim:
	KVTEST_SIZE=full bash .ci/run simulation

# Runs all simulations with new seeds until interrupted. Failures are saved in hunt/.
hunt:
	nice tools/hunt.sh

# Reports what works worse than in the last release, or than in FROM=commit. docs/internals/upgrades.md explains TO, SEED,
# SEEDS and PARTS.
.PHONY: regress
regress:
	go run -C tools ./regress -from '$(FROM)' -to '$(TO)' $(SEED:%=-seed %) $(SEEDS:%=-seeds %) $(if $(PARTS),-parts '$(PARTS)')

# Repeats and shuffles the tests of changed packages on a busy CPU. PKG="./lsm ./cmd/kvctl" or PKG=all selects other
# packages, and COUNT=5 replaces the 100 runs. tools/stress.sh lists more variables. Failures are saved in stress/.
.PHONY: stress
stress:
	tools/stress.sh

# Tests every crash point of the engine, and runs the state searches and the rolling upgrade.
thorough:
	KVTEST_SIZE=full bash .ci/run thorough

# Runs the demo and tests under Wine, on arm64 under qemu, and on 386. ONLY="windows ./lsm/..." selects a subset.
.PHONY: elsewhere
elsewhere:
	tools/elsewhere.sh $(ONLY)

# Runs the packages' micro-benchmarks. Comparisons with other stores are in bench/.
bench:
	go test -tags=system -run '^$$' -bench . -benchmem ./...

# Benchmarks the engine against Pebble and replaces bench/engine/results. It takes under an hour on two idle cores.
# With custom flags, results are only printed unless -out is given: ENGINE=-quick takes a minute, ENGINE=-long takes
# hours, and ENGINE="-workloads fill,ycsb" measures a subset.
bench-engine: ENGINE ?= -deadline 50m -timeout 3m -disk 8 -out results
bench-engine:
	cd bench/engine && go run -tags peers . $(ENGINE)

# Runs the long versions of the tests: all crash points, many seeds, large clusters, real processes and power cuts. It
# takes hours, and reports what it ran and what the machine could not run. It starts with the checks that CI shortens:
# cross-builds, a trial release, the demo, guided fuzzing, and the long tests under the race detector.
torture:
	KVTEST_SIZE=torture DEMO_FILES=0 bash .ci/run crossbuild release demo fuzz
	KVTEST_SIZE=full go test -race -count=1 -timeout 2h ./lsm/...
	KVTEST_SIZE=full go test -race -tags=invariants -count=1 -timeout 2h ./...
	go test -C cmd/kvctl -race -count=1 ./...
	go test -C contrib/resp -race -tags=invariants -count=1 ./...
	KVTEST_SIZE=torture bash .ci/run deploy power
	KVTEST_SIZE=torture go test -C cmd/kvctl -count=1 -timeout 1h -v -run TestPlatform . -handover 1000
	KVTEST_SIZE=torture go test -C bench -tags peers,dragonboat -count=1 -p 1 ./...
	go test -C contrib/resp -count=1 -timeout 2h -v -run TestGeneratedScripts . -scripts 100000
	KVTEST_SIZE=torture go test -C contrib/resp -tags=invariants -count=1 -timeout 2h -v ./internal/defaults
	KVTEST_SIZE=torture go test -v -tags=invariants -count=1 -timeout 24h ./...

cover:
	go test -tags=system -coverpkg=./... -coverprofile=cover.out ./...
	go tool cover -func=cover.out | tail -n 1

ci:
	bash .ci/run

# Runs three real nodes under a steady load for two hours, or for example with SOAK=8h. It fails unless memory, disk
# usage, bucket size, goroutines and file descriptors are stable in the second half.
.PHONY: soak
soak: SOAK ?= 2h
soak:
	go test -tags=system -count=1 -timeout 0 -v -run 'TestSoak$$' ./internal/test/soak -soak $(SOAK)
