//go:build system || invariants

package simulation

import (
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	simtest "example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A job is background work that must end, however slow the machines are.
type job struct {
	name     string
	nodes    int // the minimum cluster size
	archives bool
	// The prepare hook runs before the values are stored, and the loses hook before the machines become slow.
	// Either may be nil.
	prepare, loses func(d *day)
	// begin starts the job and returns a function that reports whether it has finished.
	begin func(d *day) (ended func() bool)
}

const catchUp = "catch-up"

var jobs = []job{
	{name: "join", nodes: 1, begin: joinSpare},
	{name: "heal", nodes: 3, begin: replaceDisk},
	{name: catchUp, nodes: 3, prepare: stopVictim, begin: startVictim},
	{name: "start after a power cut", nodes: 1, begin: cutAllPower},
	{name: "archive", nodes: 1, archives: true, prepare: throttleBucket, begin: archivedUntilNow},
	{name: "restore", nodes: 1, archives: true, loses: loseAllDisks, begin: restoreAll},
}

// runJob starts the job and requires it to finish within timeForJob.
func (d *day) runJob() {
	began, allowed := d.Now(), d.timeForJob()
	ended := d.job.begin(d)
	d.await("jobs", "the end of the "+d.job.name, allowed-(d.Now()-began), ended)
	d.T.Logf("the %s has taken %v of %v", d.job.name, (d.Now() - began).Round(time.Second), allowed.Round(time.Second))
	d.done[d.job.name]++
}

// timeForJob returns a job's time limit, based on the data size and the slowest machine. The limit only has to
// detect a stuck job, so it allows each of the three replicas to be read and transferred several times.
func (d *day) timeForJob() time.Duration {
	const (
		timers     = 2 * time.Minute // for failure detection, horizon rounds and the like
		syncs      = 100             // consecutive syncs to start a node and agree on a few epochs
		passes     = 3 * 3
		blockBytes = 16 << 10
	)
	worst := slowest(d.hardware)
	if d.job.archives { // All nodes share the link to the bucket, and in a restore each may read all of the archive.
		worst.bandwidth = min(worst.bandwidth, d.bucketRate/int64(d.nodes))
	}
	carrying := worst.carries(d.stored)
	reading := time.Duration(d.stored/blockBytes) * time.Second / time.Duration(worst.iops)
	return timers + syncs*worst.sync + passes*(carrying+reading)
}

// complete reports whether the members are exactly the running nodes, and each has all of its partitions.
func (d *day) complete() bool {
	return simtest.IsMembershipStable(d.Cluster) && simtest.CountIncompletePartitions(d.Cluster) == 0
}

// caughtUp reports whether the nodes have all their partitions and no hinted handoff is pending.
func (d *day) caughtUp() bool {
	if !d.complete() {
		return false
	}
	hints, marks := simtest.PendingHints(d.Cluster)
	return hints+marks == 0
}

func (d *day) healthy() bool {
	return !slices.ContainsFunc(d.Running(), func(n *kvtest.Node) bool { return n.DB().Health(d.T.Context()) != nil })
}

func joinSpare(d *day) func() bool {
	d.Restart(d.nodes)
	return d.complete
}

func replaceDisk(d *day) func() bool {
	simtest.RestartWithEmptyDisk(d.Cluster, d.victim)
	return d.complete
}

func stopVictim(d *day) { d.Stop(d.victim) }

// startVictim restarts the stopped node. The job ends when the node has received the values that it missed, unless
// its volume is too small for them.
func startVictim(d *day) func() bool {
	d.Restart(d.victim)
	if d.hardware[d.victim].room > 0 {
		return d.complete
	}
	missed := d.Now()
	return func() bool {
		// Count only old hints for this node. The callers may keep creating new hints, and old hints may be for
		// another node that is full.
		owesVictim := func(n *kvtest.Node) bool {
			keepsOldHint := n.DB().Metrics().HintAge > d.Now()-missed
			return keepsOldHint && slices.ContainsFunc(simtest.Status(d.Cluster, n.Index).Members, func(m kvstore.MemberStatus) bool {
				return m.ID == d.Node(d.victim).ID() && m.Kept.Hints > 0
			})
		}
		return d.complete() && !slices.ContainsFunc(d.Running(), owesVictim)
	}
}

func cutAllPower(d *day) func() bool {
	for i := range d.nodes {
		d.Crash(i)
	}
	d.startFounders()
	return d.complete
}

// startFounders starts the initial nodes concurrently, because each may need many syncs to open.
func (d *day) startFounders() {
	var starting sync.WaitGroup
	for i := range d.nodes {
		starting.Go(func() { d.Restart(i) })
	}
	starting.Wait()
}

func throttleBucket(d *day) { d.bucket.BytesPerSecond.Store(d.bucketRate) }

func archivedUntilNow(d *day) func() bool {
	now := time.Now()
	return func() bool { return simtest.Status(d.Cluster, 0).Archive.RestorableUntil.After(now) }
}

// loseAllDisks destroys every node. It first waits for the archive, so the restored cluster must have every
// acknowledged write.
func loseAllDisks(d *day) {
	d.await("jobs", "the archive", 2*time.Minute, archivedUntilNow(d))
	for i := range d.nodes {
		d.Retire(i)
	}
}

func restoreAll(d *day) func() bool {
	throttleBucket(d)
	d.restores = true
	d.startFounders()
	return d.complete
}
