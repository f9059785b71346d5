package inspect

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/monitor/condition"
	"example.com/kvstore/lsm"
)

// lostFileNotice is how long a deleted log or manifest stays listed. The job that deleted it will run again.
const lostFileNotice = 24 * time.Hour

// diskProblems returns the problems that a node's disk report shows. They are not logged, because the engine logs each
// error itself. A failed write is omitted while the node refuses writes, which is a problem of its own.
func diskProblems(r lsm.DiskReport, refusesWrites, isReplicated bool) (all []condition.Condition) {
	add := func(name, summary string, advice error) {
		all = append(all, condition.NewUnlogged(name, summary, advice).WithUrgency(condition.Listed))
	}
	switch {
	case len(r.Unreadable) > 0:
		add("disk-errors", "this node cannot read some of its tables", unreadableTableAdvice(r.Unreadable[0], isReplicated))
	case r.Retrying != nil && !refusesWrites:
		add("disk-errors", "this node has disk errors", fmt.Errorf("background work has failed with a disk error and will be retried; "+
			"check the volume of this node before it has to refuse writes: %w", r.Retrying))
	}
	if r.LostFile != nil && r.LostFileAge < lostFileNotice {
		add("files-deleted", "another program has deleted or truncated a data file of this node",
			fmt.Errorf("%w; keep clean-up jobs and log rotation out of the data directory of this node, whose *.log files are data", r.LostFile))
	}
	return all
}

// unreadableTableAdvice names the ways out for a node that waits for a table. Only an operator can tell that the errors
// will not pass.
func unreadableTableAdvice(t lsm.UnreadableTable, isReplicated bool) error {
	wayOut := "restore a backup of this node"
	if isReplicated {
		wayOut = fmt.Sprintf("start all members, so that they can supply the data. If the table is still unreadable, stop this node, "+
			"add .damaged to the name of %s, and start the node; writes and deletes that only this file had are then lost", t.Name)
	}
	return fmt.Errorf("tables cannot be read, and are kept; check that the volume of this node is mounted and sound. "+
		"If the disk is permanently damaged, %s. See \"A table cannot be read\" in docs/troubleshooting.md: %w", wayOut, t.Err)
}

// refusesWrites reports whether this node's volume is full, or its disk has failed or hangs.
func (in *Inspector) refusesWrites() bool { return in.isDiskFullOrFailed() || in.isWALStalled() }

func (in *Inspector) isDiskFullOrFailed() bool {
	return in.store.Engine().Refuses() || in.store.RecentlyRanOutOfSpace() || in.store.Clock.IsRefreshRefused()
}

func (in *Inspector) isWALStalled() bool {
	return max(in.store.Throttle.RecentWALLatency(), in.testSyncDelay()) > in.WALStallThreshold()
}
