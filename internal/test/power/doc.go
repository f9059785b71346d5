//go:build system || invariants

// Package power tests nodes on real file systems: ext4, XFS and btrfs. It simulates power loss at random disk
// requests, and requires that the nodes reopen with every acknowledged write. Other tests simulate power loss with
// vfs.Mem, which only models what we believe a kernel does.
//
// Each node is a process that reports its attempted writes, acknowledged writes and reads to the test. Its file
// system rests on a disk that the test simulates:
//
//	test                      namespaces for mounts and the network
//	 |-- starts, kills -----> node, a process
//	 |<- tries, acks, reads --  |
//	 |                        file system
//	 |                        loop device
//	 `-- disk <---- FUSE ---- image file
//
// The test process serves the disks and stays outside the namespaces, so it never blocks on its own disks. If it
// dies, the disks fail, which lets all other processes exit.
//
// The tests need Linux, root, /dev/fuse, loop devices and each file system's mkfs. They are skipped where one of
// these is lacking, and unless KVSTORE_POWER is set. "bash .ci/run power" runs them.
//
// The test files are:
//
//	power       the tests, and the faults that they inject
//	full        deletes on a volume that another program has filled
//	world       the machines of one test, and the loop that reads their nodes' reports
//	machine     a disk, its mount and its node
//	history     which values a read may return, given the writes so far
//	node        the process that uses the store, and what it reports
//	namespaces  the process that keeps the namespaces alive, and running commands inside them
//	disk        a disk with a write cache, which loses power or fails
//	fuse        the protocol that exposes that disk as a file
package power
