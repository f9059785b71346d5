#!/usr/bin/env bash
# Runs the simulations on seeds that nobody has run, on one core, until it is stopped.
#
# The log of each failure stays in the directory HUNT_DIR (default: hunt), and begins with the commit
# and the command that replay it. The exit status is 1 if there was any.
#
# Odd seeds also vary the order of goroutines (see tools/replayable.sh). Even seeds keep the usual order.
#
# Settings from the environment: HUNT_ONLY (a pattern for the names of tests), HUNT_SEEDS (stop after
# so many), HUNT_FROM (the first seed; by default a random one above a million), GOROUTINE_ORDER (one
# order for all seeds).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

: "${HUNT_DIR:=hunt}" "${HUNT_ONLY:=.}" "${HUNT_SEEDS:=0}"
: "${HUNT_FROM:=$((1000000 + $(od -An -N4 -tu4 /dev/urandom) * 1000))}"

commit=$(git describe --always --dirty --exclude '*' 2>/dev/null || echo unknown)
work=$(mktemp -d)
seed=$HUNT_FROM
failures=0
others=0

# simulations lists the package and the name of each test that takes its seeds from the flag -kvtest.seed.
simulations() {
	grep -rlE --include='*_test.go' '(kvtest\.|sim\.Many)Seeds\(' . | sort | xargs awk '
		/^func / {test = $2 ~ /^Test/ ? substr($2, 1, index($2, "(") - 1) : ""}
		/(kvtest\.|sim\.Many)Seeds\(/ && test {
			package = FILENAME
			sub("/[^/]*$", "", package)
			print package, test
			test = ""
		}'
}

binary() {
	echo "$work/${1//[.\/]/_}.test"
}

# turn_of is for how many seconds the test $1 runs in its turn. Those that mix everything find most,
# and the promises of default options get half of all the time.
turn_of() {
	case $1 in
	TestSimDefaults) echo $((others > 0 ? others : 60)) ;; # as long as all others have taken since its last turn
	TestSimEverything) echo 60 ;;
	TestEveryday) echo 30 ;;
	TestSimArchive | TestSimPlatform | TestSimDeployment | TestSimMachines) echo 15 ;;
	*) echo 1 ;;
	esac
}

# try runs the test $2 of the package $1 with the next seed.
try() {
	local kept=$HUNT_DIR/$2-$seed.log sample= order=${GOROUTINE_ORDER:-$((seed % 2 ? seed : 0))}
	[[ $2 != TestEveryday ]] || sample=-sample=10 # All runs of one seed would take minutes.
	if ! (cd "$1" && GOROUTINE_ORDER=$order exec "$(binary "$1")" -test.run="^$2\$" -test.timeout=10m -kvtest.seed="$seed" $sample) >"$work/log" 2>&1; then
		mkdir -p "$HUNT_DIR"
		echo "at commit $commit: GOROUTINE_ORDER=$order tools/replayable.sh $1 -count=1 -run '^$2\$' -kvtest.seed $seed${sample:+ $sample}" | cat - "$work/log" >"$kept"
		echo "FAIL $2, see $kept"
		failures=$((failures + 1))
	fi
	seed=$((seed + 1))
}

report() {
	echo "commit $commit: $((seed - HUNT_FROM)) seeds from $HUNT_FROM, $failures failed"
}

finish() {
	report
	exit $((failures > 0))
}

trap 'rm -rf "$work"' EXIT
trap finish INT TERM

simulations | awk -v only="$HUNT_ONLY" '$2 ~ only' >"$work/tests"
if [[ ! -s $work/tests ]]; then
	echo "no simulation matches HUNT_ONLY=$HUNT_ONLY; there are:" $(simulations | cut -d ' ' -f 2) >&2
	exit 2
fi
for package in $(cut -d ' ' -f 1 "$work/tests" | uniq); do
	tools/replayable.sh -c -ldflags=-w -o "$(binary "$package")" "$package"
done

while :; do
	while read -r -u 3 package test; do
		began=$SECONDS
		until=$((began + $(turn_of "$test")))
		while ((SECONDS < until)); do
			try "$package" "$test"
			((seed - HUNT_FROM != HUNT_SEEDS)) || finish
		done
		if [[ $test == TestSimDefaults ]]; then
			others=0
		else
			others=$((others + SECONDS - began))
		fi
	done 3<"$work/tests"
	report
done
