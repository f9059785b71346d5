#!/bin/bash
# Measures the rates and latencies of the README, and the overload, at one commit and on one machine.
# It needs Linux, Go, 12 GB of memory and an otherwise idle machine.
set -eu -o pipefail

all_parts=(lasting handlers handlers-sizes nine short light kill outage overload-cpu overload-disk tail)

usage() {
	cat >&2 <<EOF
usage: $0 [-out DIR] [-resume] [-smoke] [PART...]

  PART     ${all_parts[*]}; default all
  -out     the directory for the results; default bench/cluster/results
  -resume  skip the parts that have finished at this commit and on this machine
  -smoke   check that the parts run, with tiny times and data; needs -out, and allows uncommitted changes

The nodes keep their data in TMPDIR, which must be on a real disk.
EOF
	exit 2
}

fail() {
	echo "$0: $*" >&2
	exit 1
}

bench=$(dirname "$(realpath "$0")")
published=$bench/cluster/results
out=$published
resume=false
smoke=false
parts=()
while [ $# -gt 0 ]; do
	case $1 in
	-out)
		[ $# -ge 2 ] || usage
		out=$(realpath -m "$2")
		shift
		;;
	-resume) resume=true ;;
	-smoke) smoke=true ;;
	*)
		[[ " ${all_parts[*]} " == *" $1 "* ]] || usage
		parts+=("$1")
		;;
	esac
	shift
done
[ ${#parts[@]} -gt 0 ] || parts=("${all_parts[@]}")

# These flags follow a part's own, and so override them.
cluster_flags=()
tail_flags=()
tail_runs=3
needed_gb=30
if $smoke; then
	[ "$out" != "$published" ] || fail "-smoke needs -out with another directory"
	cluster_flags=(-rounds 1 -warm 300ms -time 500ms -keys 2000)
	tail_flags=(-keys 1000 -rate 100 -idle 200ms -outage 1s -spare 1)
	tail_runs=1
	needed_gb=5
fi

commit=$(git -C "$bench" rev-parse --short=8 HEAD)
# The published results are exempt, because each part changes them.
changes=$(git -C "$bench/.." status --porcelain -- . ':!bench/cluster/results')
if [ -n "$changes" ]; then
	$smoke || fail $'commit or remove these changes first:\n'"$changes"
fi
if $smoke; then
	commit="$commit (smoke)"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
read -r filesystem free_gb < <(df --output=fstype,avail --block-size=1GB "$work" | tail -n 1)
[ "$filesystem" != tmpfs ] || fail "$(dirname "$work") is in memory; set TMPDIR to a directory on a disk"
[ "$free_gb" -ge $needed_gb ] || fail "$(dirname "$work") has $free_gb GB free; set TMPDIR to a directory with $needed_gb GB"

# A virtual machine may give several generations of processors the same name, so the numbers are recorded too.
cpu=$(LC_ALL=C lscpu | sed -n -E 's/^ *(Model name|CPU family|Model): *//p' | paste -s -d /)
memory=$(awk '/^MemTotal/ { printf "%.0f", $2 / 1048576 }' /proc/meminfo)
machine="$(nproc) cores of $cpu, $memory GiB, $(uname -s), $filesystem, $(go -C "$bench" env GOVERSION)"

# measure runs the cluster benchmark with the given label and flags. It runs behind the command in wrapper, if any.
wrapper=()
measure() {
	TMPDIR=$work "${wrapper[@]}" "$work/cluster" -out "$out" -label "$@" "${cluster_flags[@]}"
}

run_part() {
	case $1 in
	lasting)
		measure lasting-main -suite sustained -rounds 3 -systems kvstore,kvstore-cached,etcd -workloads put,get,touch,count
		;;
	handlers) measure handlers -suite handlers -rounds 3 ;;
	handlers-sizes)
		local flags=(-suite handlers -rounds 3 -warm 300ms -time 1s -workloads get,put)
		measure handlers-10b "${flags[@]}" -value 10 &&
			measure handlers-10kb "${flags[@]}" -value 10000 -keys 1000
		;;
	nine) measure nine -suite sustained -rounds 3 -systems kvstore -workloads get -nodes 9 -keys 1000000 -memory 16 -time 5s ;;
	short)
		measure main -suite calls -warm 500ms -time 1s -systems kvstore,dragonboat,dragonboat-spread,etcd \
			-workloads put,get,touch,count,set-add-10,lock
		;;
	light) measure light -suite light -keys 20000 -warm 200ms -time 1500ms ;;
	kill) measure kill -suite failure -systems kvstore,etcd -workloads kill -warm 1s -time 2s ;;
	outage) measure outage -suite phases -workloads outage -rounds 3 ;;
	overload-cpu)
		local flags=(-suite overload -rounds 1 -callers 256)
		measure overload-cpu "${flags[@]}" -systems kvstore &&
			measure overload-cpu-limited "${flags[@]}" -systems kvstore -max-calls 1024 &&
			measure overload-cpu-redis "${flags[@]}" -systems resp-any -max-calls 256 &&
			rm "$out"/overload-cpu{,-limited,-redis}.svg # These charts are not published.
		;;
	overload-disk)
		local wrapper=("$bench/cluster/throttled.sh" 10)
		measure overload-disk -suite overload -rounds 1 -value 8000 -warm 8s -systems kvstore,etcd
		;;
	tail) measure_tail | tee "$out/tail.txt" ;;
	*) usage ;;
	esac
}

measure_tail() {
	for run in $(seq $tail_runs); do
		echo "Run $run:"
		rm -rf "$work/tail"
		"$work/large" heavy -dir "$work/tail" -kvctl "$work/kvctl" -keys 1.5e6 -value 1400 -memory 128MiB \
			-idle 20s -outage 20s -phases 'after|steady|away|lost|join' "${tail_flags[@]}" || return
	done
	rm -rf "$work/tail"
}

# The record has one line for each finished part.
record=$out/runs.tsv
mkdir -p "$out"
[ -f "$record" ] || printf 'part\tcommit\tmachine\tdate\tseconds\n' >"$record"

is_finished() { grep -qF "$(printf '%s\t' "$1" "$commit" "$machine")" "$record"; }

echo "Building commit $commit on $machine." >&2
# CI's GOFLAGS turn off the optimizer for go-redis, which would slow down Valkey's callers.
go build -C "$bench/cluster" -tags peers,dragonboat -gcflags=github.com/redis/...= -o "$work/cluster" .
if [[ " ${parts[*]} " == *" tail "* ]]; then
	go build -C "$bench/large" -o "$work/large" .
	go build -C "$bench/../cmd/kvctl" -o "$work/kvctl" .
fi

status=0
for part in "${parts[@]}"; do
	if $resume && is_finished "$part"; then
		continue
	fi
	if [ "$part" = overload-disk ] && [ ! -w /sys/fs/cgroup/blkio/cgroup.procs ]; then
		echo "SKIPPED $part: it needs root, and the blkio controller of cgroups version 1." >&2
		continue
	fi
	echo "Measuring $part." >&2
	sed -i "/^$part\t/d" "$record"
	began=$SECONDS
	if run_part "$part"; then
		printf '%s\t%s\t%s\t%s\t%s\n' "$part" "$commit" "$machine" "$(date -u +%F)" $((SECONDS - began)) >>"$record"
	else
		echo "FAILED $part: add -resume to repeat only the unfinished parts." >&2
		status=1
	fi
done

cat "$record"
awk -F '\t' 'NR > 1 { sum += $5 } END { print "These parts took " sum + 0 " s in all." }' "$record"
for part in "${all_parts[@]}"; do
	is_finished "$part" || echo "NOT MEASURED at this commit and on this machine: $part"
done
exit $status
