package kvtest

import (
	"fmt"
	"time"

	"example.com/kvstore/lsm/vfs"
)

// LoseDisk replaces the disk of node i, which must be down, with an empty disk. The node can rejoin under its old
// ID once the others consider it dead.
func (c *Cluster) LoseDisk(i int) {
	c.T.Helper()
	c.nodes[i].lostDisk = true
	c.PutDisk(i, vfs.NewMem(hashString(c.Seed, fmt.Sprint("disk", i, c.nodes[i].boots))))
}

// SlowDisk adds extraSyncDelay to every disk sync of node i, replacing any earlier setting. Zero restores a healthy
// disk.
func (c *Cluster) SlowDisk(i int, extraSyncDelay time.Duration) {
	c.nodes[i].extraSyncDelay.Store(int64(extraSyncDelay))
}

// simulateDiskOp traces and delays a disk operation. It fails the operation if the disk has a fault, or the node has
// crashed.
func (n *Node) simulateDiskOp(op vfs.Op, b *nodeProcess) error {
	if err := n.applyDiskFault(op.Kind, b); err != nil {
		return err
	}
	if op.Kind.Changes() {
		b.advanceCrashCountdown()
	}
	if op.Kind.Changes() && !b.dead.Load() {
		n.c.trace.add(n.c.Now(), "disk %s %v %s %s %d %d", n.name, op.Kind, op.Name, op.To, op.Off, op.Len)
		if op.Kind.Syncs() {
			h := hashString(n.c.Seed, n.name, op.Name, fmt.Sprint(op.Kind, n.c.Now()))
			time.Sleep(durationFromHash(h, n.c.o.MinSync, n.c.o.MaxSync) + time.Duration(n.extraSyncDelay.Load()) + n.remainingFreeze())
		}
	}
	if b.dead.Load() && op.Kind != vfs.OpClose {
		return errPowerOff
	}
	return nil
}

// Disk returns the node's disk, for example to corrupt it. Crash and LoseDisk replace the disk.
func (n *Node) Disk() *vfs.Mem { return n.disk }

// PutDisk replaces the disk of node i, which must be down, for example with an older copy.
func (c *Cluster) PutDisk(i int, replacement *vfs.Mem) {
	c.T.Helper()
	n := c.nodes[i]
	if n.Runs() {
		c.T.Fatalf("node %d is running: stop or crash it before its disk is replaced", i)
	}
	<-n.lastProcess.Load().ended
	n.disk = replacement
}
