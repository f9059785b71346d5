#!/usr/bin/env bash
# Repeats and shuffles tests on a busy CPU, to find those that depend on the order of goroutines. Each run is a process
# of its own. The log of each failure stays in STRESS_DIR, and begins with the command that repeats the run. The exit
# status is 1 if a run or a build failed.
#
# Settings from the environment:
#   PKG         directories in any module, such as "./lsm ./contrib/...", or "all" (default: the changed packages)
#   BASE        the branch or commit since which changes count (default: main). Without changes, the last commit counts.
#   COUNT       runs of each package (default: 100)
#   RUN         a pattern for the names of tests
#   KVTEST_SIZE the size of the tests (default: full with RUN, so that it can name long tests, and otherwise quick)
#   JOBS        runs at a time (default: two per core)
#   BUSY        processes that only keep the CPU busy (default: one per core)
#   TIMEOUT     time limit of one run (default: 30m)
#   STRESS_DIR  where logs are kept (default: stress)
#   GOFLAGS     build flags, such as -race or -tags=invariants
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
: "${PKG:=}" "${BASE:=}" "${COUNT:=100}" "${RUN:=}" "${JOBS:=$((2 * cores))}" "${BUSY:=$cores}"
: "${TIMEOUT:=30m}" "${STRESS_DIR:=stress}"
[[ -z $RUN ]] || export KVTEST_SIZE=${KVTEST_SIZE:-full}

# A -tags flag replaces the one in GOFLAGS, so the tag of the whole-system tests is added to the user's tags.
tags=-tags=system
if [[ $(go env GOFLAGS) =~ -tags=([[:alnum:]_.,]+) ]]; then
	tags+=,${BASH_REMATCH[1]}
fi

refuse() {
	echo "stress: $*" >&2
	exit 2
}

# changed_files lists the files that differ from BASE, committed or not, or else the files of the last commit.
changed_files() {
	local base
	if [[ $BASE ]]; then
		base=$(git merge-base HEAD "$BASE") || refuse "BASE is $BASE; name a branch or a commit"
	else
		base=$(git merge-base HEAD main 2>/dev/null || git rev-parse HEAD) || refuse "git knows of no changes here; set PKG"
	fi
	{
		git diff --name-only --no-renames "$base" --
		git ls-files --others --exclude-standard
	} | grep . || git log -1 -m --first-parent --name-only --no-renames --format=
}

# changed_directories lists the directories with changed Go files or test data. The tests of a package may also be in
# its subfolder "integration".
changed_directories() {
	changed_files | sed 's|^|./|' | sed -n -e 's|/testdata/.*||p' -e 's|/[^/]*\.go$||p' | sed -e p -e 's|$|/integration|'
}

# named_directories lists the directories that PKG names. Unlike for the go command, "..." includes nested modules.
named_directories() {
	local pattern dir
	for pattern in $PKG; do
		[[ $pattern != all ]] || pattern=./...
		dir=${pattern%/...}
		[[ -d $dir ]] || refuse "there is no directory $dir; use PKG=./lsm, PKG=./contrib/... or PKG=all"
		if [[ $pattern == */... ]]; then
			find "$dir" \( -name testdata -o -name node_modules -o -name '.?*' \) -prune -o -type d -print
		else
			echo "$dir"
		fi
	done
}

has_tests() {
	compgen -G "$1/*_test.go" >/dev/null || return 1
	[[ $(go list -C "$1" "$tags" -e -f '{{.Error}}') != *'build constraints exclude all'* ]]
}

# name_of prints the name under which the files for the package $1 are stored.
name_of() {
	local name=${1#./}
	[[ $name != . ]] || name=root
	echo "${name//\//_}"
}

# run_once makes the run number $2 of the package $1. A run has more threads than the machine has idle cores, so
# that the operating system interrupts goroutines at any point.
run_once() {
	local name log seed=$((RANDOM << 15 | RANDOM)) threads=$((2 << $2 % 3))
	name=$(name_of "$1")
	log=$work/$name-$2-$seed.log
	echo "${KVTEST_SIZE:+KVTEST_SIZE=$KVTEST_SIZE }GOMAXPROCS=$threads go test -C $1 $tags -count=1 -shuffle=$seed${RUN:+ -run '$RUN'}" >"$log"
	if ! (cd "$1" && GOMAXPROCS=$threads exec "$work/$name.test" -test.paniconexit0 -test.shuffle="$seed" \
		-test.timeout="$TIMEOUT" ${RUN:+"-test.run=$RUN"}) >>"$log" 2>&1; then
		mkdir -p "$STRESS_DIR"
		cp "$log" "$STRESS_DIR"
		echo "FAIL $1$(awk '/^--- FAIL/ {printf " %s", $3}' "$log"), see $STRESS_DIR/${log##*/}" | tee -a "$work/failures"
	fi
	rm "$log"
}

# keep_busy spins until this script ends, even if the script is killed.
keep_busy() {
	while kill -0 $$ 2>/dev/null; do :; done
}

[[ $COUNT =~ ^[1-9][0-9]*$ ]] || refuse "COUNT is $COUNT; use a number above 0"
[[ $JOBS =~ ^[1-9][0-9]*$ ]] || refuse "JOBS is $JOBS; use a number above 0"
[[ $BUSY =~ ^(0|[1-9][0-9]*)$ ]] || refuse "BUSY is $BUSY; use a number"
if [[ $PKG ]]; then
	directories=$(named_directories | sort -u)
else
	directories=$(changed_directories | sort -u)
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
touch "$work/failures"

packages=()
for dir in $directories; do
	has_tests "$dir" || continue
	echo "building $dir"
	binary=$work/$(name_of "$dir").test
	go test -C "$dir" "$tags" -c -vet=off -ldflags=-w -o "$binary"
	[[ -e $binary ]] || continue # Build constraints exclude all of its tests.
	if [[ -z $RUN || $(cd "$dir" && "$binary" -test.list="${RUN%%/*}") =~ Test|Fuzz|Example ]]; then
		packages+=("$dir")
	fi
done
if ((${#packages[@]} == 0)); then
	[[ -z $PKG$RUN ]] || refuse "no test matches PKG='$PKG' RUN='$RUN'"
	echo "no package with tests has changed; set PKG or BASE"
	exit
fi

echo "packages: ${#packages[@]}, runs of each: $COUNT, at a time: $JOBS"
for ((i = 0; i < BUSY; i++)); do
	keep_busy >/dev/null 2>&1 &
done
export work tags RUN TIMEOUT STRESS_DIR
export -f run_once name_of
for ((run = 1; run <= COUNT; run++)); do
	printf "%s $run\n" "${packages[@]}"
done | xargs -L 1 -P "$JOBS" bash -c 'run_once "$@"' stress

failures=$(($(wc -l <"$work/failures")))
echo "$failures of $((COUNT * ${#packages[@]})) runs failed, $SECONDS s"
exit $((failures > 0))
