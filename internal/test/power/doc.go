// Package power tests nodes on real file systems: ext4, XFS and btrfs. It cuts the power of their disks
// at random requests, and requires that they open again and have every acknowledged write. The other
// tests cut the power of vfs.Mem, which is only our own idea of what a kernel does.
//
//	test                      namespaces for mounts and the network
//	 |-- starts, kills -----> node, a process
//	 |<- tries, acks, reads --  |
//	 |                        file system
//	 |                        loop device
//	 `-- disk <---- FUSE ---- image file
//
// The test serves the disks, and stays outside the namespaces. So it never waits for its own disks, and
// when it dies they fail, which lets all else end.
//
// The tests need Linux, root, /dev/fuse, loop devices and each file system's mkfs. They are skipped
// where one of these is lacking, and unless KVSTORE_POWER is set. "bash .ci/run power" runs them.
//
//	power       the tests, and the faults that they draw
//	full        deletes on a volume that another program has filled
//	world       the machines of one test, and the loop that hears their nodes
//	machine     a disk, its mount and its node
//	history     what a read may give
//	node        the process that uses the store, and what it reports
//	namespaces  the process that holds the namespaces, and commands in them
//	disk        a disk with a write cache, which loses power or fails
//	fuse        the protocol that makes a file of that disk
package power
