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
	nodes    int // that a cluster needs for it
	archives bool
	// prepare is called before the values are stored, and loses before the machines become slow. Either may be nil.
	prepare, loses func(d *day)
	// begin gives what tells whether the job has ended.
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

// runJob judges that the job ends in its time.
func (d *day) runJob() {
	began, allowed := d.Now(), d.timeForJob()
	ended := d.job.begin(d)
	d.await("jobs", "the end of the "+d.job.name, allowed-(d.Now()-began), ended)
	d.T.Logf("the %s has taken %v of %v", d.job.name, (d.Now() - began).Round(time.Second), allowed.Round(time.Second))
	d.done[d.job.name]++
}

// timeForJob follows from the size of the data and the slowest machine. It tells slow from never, so it is generous: the
// job may carry and read each of the three replicas several times.
func (d *day) timeForJob() time.Duration {
	const (
		timers     = 2 * time.Minute // such as those that find a member dead, or begin a round
		syncs      = 100             // one after the other, to start a node and agree on a few epochs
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

// complete reports whether the nodes that run are the members, and have all their partitions.
func (d *day) complete() bool {
	return simtest.Unchanging(d.Cluster) && simtest.Incomplete(d.Cluster) == 0
}

// caughtUp reports whether the nodes are complete, and keep no writes for each other.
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
	simtest.LoseDisk(d.Cluster, d.victim)
	return d.complete
}

func stopVictim(d *day) { d.Stop(d.victim) }

// startVictim ends when the node has the values that it has missed, unless its volume has no room for them.
func startVictim(d *day) func() bool {
	d.Restart(d.victim)
	if d.hardware[d.victim].room > 0 {
		return d.complete
	}
	missed := d.Now()
	return func() bool {
		// The callers may leave new hints all the time, and old ones may be for another node that is full.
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

// startFounders starts the nodes side by side, since each may take many syncs to open.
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

// loseAllDisks waits for the archive first, so that the restored cluster must have every acknowledged write.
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
