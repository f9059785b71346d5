#!/bin/bash
# Measures every figure of RESULTS.md, at one commit and on one machine.
# It needs Linux, Go, Valkey, Postgres, HAProxy, 12 GB of memory and an otherwise idle machine.
set -eu -o pipefail

all_parts=(handlers lasting nine light short client other-calls bulk large-sets hashes redis
	overload-disk overload-cpu overload-http kill outage host size engine)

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
service_flags=()
host_flags=()
engine_flags=()
needed_gb=30
if $smoke; then
	[ "$out" != "$published" ] || fail "-smoke needs -out with another directory"
	cluster_flags=(-rounds 1 -warm 300ms -time 500ms -keys 2000)
	service_flags=(-time 500ms)
	host_flags=(-rounds 1 -time 100ms -brief 1000)
	engine_flags=(-rounds 1 -warm 100ms -time 200ms -overwrite 1s -big 8388608)
	needed_gb=5
fi

commit=$(git -C "$bench" rev-parse --short=8 HEAD)
# The results and the pages are exempt, because they change as parts finish, and affect no figure.
changes=$(git -C "$bench/.." status --porcelain -- . ':!bench/cluster/results' ':!*.md')
if [ -n "$changes" ]; then
	$smoke || fail $'commit or remove these changes first:\n'"$changes"
fi
if $smoke; then
	commit="$commit (smoke)"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
# Under root, Postgres runs as another user, which must reach its data.
chmod 711 "$work"
read -r filesystem free_gb < <(df --output=fstype,avail --block-size=1GB "$work" | tail -n 1)
[ "$filesystem" != tmpfs ] || fail "$(dirname "$work") is in memory; set TMPDIR to a directory on a disk"
[ "$free_gb" -ge $needed_gb ] || fail "$(dirname "$work") has $free_gb GB free; set TMPDIR to a directory with $needed_gb GB"

# A virtual machine may give several generations of processors the same name, so the numbers are recorded too.
cpu=$(LC_ALL=C lscpu | sed -n -E 's/^ *(Model name|CPU family|Model): *//p' | paste -s -d /)
memory=$(awk '/^MemTotal/ { printf "%.0f", $2 / 1048576 }' /proc/meminfo)
machine="$(nproc) cores of $cpu, $memory GiB, $(uname -s), $filesystem, $(go -C "$bench" env GOVERSION)"

# run starts a program that this script has built. It runs behind the command in wrapper, if any.
wrapper=()
run() {
	TMPDIR=$work "${wrapper[@]}" "$work/$1" "${@:2}"
}

# measure runs the cluster benchmark with the given label and flags.
measure() {
	run cluster -out "$out" -label "$@" "${cluster_flags[@]}"
}

run_part() {
	local second=(-suite calls -warm 500ms -time 1s)
	local common=put,get,touch,count,set-add-10,lock
	case $1 in
	handlers)
		measure handlers -suite handlers -rounds 3 &&
			measure handlers-10kb -suite handlers -rounds 3 -warm 300ms -time 1s -workloads get,put -value 10000 -keys 1000 \
				-systems kvstore,kvstore-cached,kvstore-tls,client,etcd,valkey-primary,valkey-pipelined,no-store
		;;
	lasting) measure lasting -suite sustained -rounds 3 -time 30s -systems kvstore,kvstore-cached,etcd -workloads put,get,count ;;
	nine) measure nine -suite sustained -rounds 3 -systems kvstore -workloads get -nodes 9 -keys 1000000 -memory 16 -time 5s ;;
	light) measure light -suite light -keys 20000 -warm 200ms -time 1500ms -workloads get-1000,get-5000,put-1000,put-5000 ;;
	short) measure short "${second[@]}" -systems kvstore,dragonboat,dragonboat-spread,etcd -workloads "$common" ;;
	client) measure client "${second[@]}" -systems client,postgres,valkey-primary -workloads "$common" ;;
	other-calls)
		measure other-calls -suite calls \
			-workloads update,update-hot,create,count-hot,lock-shared-8,batch-100,watch-one-100,put-10k,get-10k,put-1m,get-1m
		;;
	bulk) measure bulk "${second[@]}" -workloads scan,getmany-100,list-100,set-has-1000,group-add-1000 ;;
	large-sets) measure large-sets -suite calls -workloads count-id,set-add-1000 ;;
	hashes)
		measure hashes -suite calls -systems client,valkey-primary \
			-workloads hash-get-10,hash-set-10,hash-get-1000,hash-set-1000,hash-add-1000,cart
		;;
	redis) measure redis -suite redis -time 400ms -workloads "$common,pipeline-10,pipeline-common-10" ;;
	overload-disk)
		local wrapper=("$bench/cluster/throttled.sh" 10)
		measure overload-disk -suite overload -rounds 1 -value 8000 -warm 8s -systems kvstore,etcd
		;;
	overload-cpu)
		local flags=(-suite overload -rounds 1 -callers 256 -systems kvstore)
		measure overload-cpu "${flags[@]}" &&
			measure overload-cpu-limited "${flags[@]}" -max-calls 1024
		;;
	overload-http) measure_http | tee "$out/overload-http.txt" ;;
	kill) measure kill -suite failure -systems kvstore,etcd -workloads kill -warm 1s -time 2s ;;
	outage) measure outage -suite phases -workloads outage -rounds 3 ;;
	host) run host -time 1s -trials '^(idle|busy|service|brief|small)' "${host_flags[@]}" | tee "$out/host.md" ;;
	size) measure_size | tee "$out/size.txt" ;;
	engine)
		run engine -quiet 200ms -time 1s -warm 1s -overwrite 8s \
			-workloads fill-sync/100B-16,read-uniform/1M,overwrite/1KiB-16 "${engine_flags[@]}" | tee "$out/engine.md"
		;;
	*) usage ;;
	esac
}

measure_http() {
	local limit
	for limit in 128 1024 ""; do
		run service -max-calls "$limit" -time 4s "${service_flags[@]}" || return
	done
	# This handler is slow enough that the callers and HAProxy have the CPU to send the whole flood.
	run service -hash 2000000 -time 6s "${service_flags[@]}" || return
	run service -hash 2000000 -haproxy -time 6s "${service_flags[@]}"
}

measure_size() {
	cat >"$work/minimal.go" <<'GO'
package main

import (
	"context"
	"log"

	"example.com/kvstore"
)

func main() {
	ctx := context.Background()
	db, err := kvstore.Open("data", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	log.Println(db.Put(ctx, "key", []byte("value")))
	log.Println(db.Get(ctx, "key"))
}
GO
	# The size is that of a plain build, whereas CI's GOFLAGS strip the program.
	GOFLAGS='' go build -C "$bench/.." -o "$work/minimal" "$work/minimal.go" &&
		stat --format='%s bytes' "$work/minimal"
}

# build compiles the program that a part runs, unless an earlier part needs it too.
build() {
	local program=cluster
	case $1 in
	size) return ;;
	host | engine) program=$1 ;;
	overload-http) program=service ;;
	esac
	if [ ! -e "$work/$program" ]; then
		# CI's GOFLAGS turn off the optimizer for go-redis, which would slow down Valkey's callers.
		go build -C "$bench/$program" -tags peers,dragonboat -gcflags=github.com/redis/...= -o "$work/$program" .
	fi
}

# The record has one line for each finished part.
record=$out/runs.tsv
mkdir -p "$out"
[ -f "$record" ] || printf 'part\tcommit\tmachine\tdate\tseconds\n' >"$record"

is_finished() { grep -qF "$(printf '%s\t' "$1" "$commit" "$machine")" "$record"; }

echo "Building commit $commit on $machine." >&2
pending=()
for part in "${parts[@]}"; do
	if $resume && is_finished "$part"; then
		continue
	fi
	if [ "$part" = overload-disk ] && [ ! -w /sys/fs/cgroup/blkio/cgroup.procs ]; then
		echo "SKIPPED $part: it needs root, and the blkio controller of cgroups version 1." >&2
		continue
	fi
	build "$part"
	pending+=("$part")
done

status=0
for part in "${pending[@]}"; do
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
