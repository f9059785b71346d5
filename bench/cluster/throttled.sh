#!/bin/bash
# Usage: throttled.sh MB_PER_SECOND PROGRAM [FLAGS]
#
# Runs the benchmark with a volume for each of three nodes: ext4 on a loop device, whose writes a blkio cgroup limits.
# It needs root and version 1 of cgroups. The volumes are files in TMPDIR, and are removed at the end.
set -eu

# The benchmark calls this script again as its -launcher, with a node's directory and program.
if [ -n "${KVSTORE_BENCH_NODE:-}" ]; then
	node=$(basename "$1")
	if [[ $node != callers* ]]; then
		echo $$ >"$THROTTLED_CGROUP-$node/cgroup.procs"
		data=$THROTTLED_VOLUMES/$node/data
		rm -rf "$data"
		mkdir "$data"
		ln -s "$data" "$1"
	fi
	exec "$2"
fi

if [[ $# -lt 2 || ! $1 =~ ^[1-9][0-9]*$ ]]; then
	echo "usage: $0 MB_PER_SECOND PROGRAM [FLAGS]" >&2
	exit 2
fi
if [ ! -w /sys/fs/cgroup/blkio/cgroup.procs ]; then
	echo "$0: run this as root, on Linux with the blkio controller of cgroups version 1" >&2
	exit 1
fi

THROTTLED_VOLUMES=$(mktemp -d)
THROTTLED_CGROUP=/sys/fs/cgroup/blkio/kvstore-bench-$$
export THROTTLED_VOLUMES THROTTLED_CGROUP
nodes=(n1 n2 n3)

remove_volumes() {
	set +e
	for node in "${nodes[@]}"; do
		# Unmounting also frees the loop device.
		umount "$THROTTLED_VOLUMES/$node"
		rmdir "$THROTTLED_VOLUMES/$node" "$THROTTLED_CGROUP-$node"
		rm -f "$THROTTLED_VOLUMES/$node.img"
	done
	rmdir "$THROTTLED_VOLUMES"
}
trap remove_volumes EXIT

for node in "${nodes[@]}"; do
	volume=$THROTTLED_VOLUMES/$node
	truncate -s 8G "$volume.img"
	mkfs.ext4 -q -T largefile -E lazy_itable_init=0,lazy_journal_init=0 "$volume.img"
	mkdir "$volume" "$THROTTLED_CGROUP-$node"
	mount -o loop "$volume.img" "$volume"
	echo "$(mountpoint -d "$volume") $(($1 * 1000000))" >"$THROTTLED_CGROUP-$node/blkio.throttle.write_bps_device"
done
"$2" -launcher "$(realpath "$0")" "${@:3}"
