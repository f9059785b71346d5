package coord

import (
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/replica"
)

// This file records which owners a call has waited for, so that the report of slow calls can name them.

// ScanWaitKey stands in for the key when a scan's delays are recorded for the report of slow calls. Real keys are
// never empty.
const ScanWaitKey = ""

// failedOrWasSlow reports whether a request failed or got a late answer. It reads no clock.
func failedOrWasSlow(verdict replica.Verdict, answers []OwnerReplyOutcome) bool {
	for i := range answers {
		if answers[i].Took >= activity.MinWait {
			return true
		}
	}
	return verdict != replica.Done
}

// isLate reports whether this answer held up a slow call, by being outstanding for most of the time that the call
// waited.
func (a *OwnerReplyOutcome) isLate(waited time.Duration) bool {
	return waited >= activity.MinWait && (!a.Done || a.Took > waited/2)
}

func causeOfWaitFor(n *cluster.Node) activity.WaitCause {
	if n.Local() {
		return activity.LocalDisk
	}
	return activity.WaitingForMember(n.ID)
}

// wereAllOwnersLate reports whether all owners were late, which points to a shared cause rather than to any
// one of them. The result is true only if there are at least three owners, this node is one of them, and a majority
// answered successfully.
func wereAllOwnersLate(targets []cluster.Target, answers []OwnerReplyOutcome, waited time.Duration) bool {
	answered := 0
	includesSelf := false
	for i, t := range targets {
		if !answers[i].isLate(waited) {
			return false
		}
		if answers[i].Done && answers[i].Err == nil {
			answered++
		}
		includesSelf = includesSelf || t.Local()
	}
	return includesSelf && len(targets) >= 3 && answered >= replica.Majority(len(targets))
}

// recordLateOwners records the targets that have delayed a request which began at start.
func (c *Coordinator) recordLateOwners(key string, level Level, targets []cluster.Target, answers []OwnerReplyOutcome, start time.Time) {
	waited := time.Since(start)
	if wereAllOwnersLate(targets, answers, waited) {
		c.owner.Waits.Record(key, activity.AllOwners, start)
		return
	}
	for i, t := range targets {
		if answers[i].isLate(waited) && (t.Near || !level.isLocal()) {
			c.owner.Waits.Record(key, causeOfWaitFor(t.Node), start)
		}
	}
}

// recordLateOwnersLocked records what has delayed the read or the Paxos prepare.
func (c *readCall) recordLateOwnersLocked(key string) {
	waits := &c.coord.owner.Waits
	waited := time.Since(c.start)
	// This node's own Paxos promise needs no network. If that promise was late and the disk was not slow, it must
	// have waited for other calls on the key. Record that as the cause, instead of a slow owner.
	for i := range c.asked {
		isOwnPromise := c.prepare != nil && c.targets[i].Local()
		if isOwnPromise && c.answers[i].isLate(waited) && !c.hasWaitedForDisk(key) {
			waits.Record(key, activity.OtherCalls, c.start)
			return
		}
	}
	hedgedAfter := hedgeDelay(c.targets) + watchdogInterval
	if c.prepare != nil {
		hedgedAfter += hedgePrepareAfter - cluster.HedgeAfter
	}
	for i, t := range c.targets[:c.asked] {
		a := &c.answers[i]
		switch {
		case !a.isLate(waited):
		case i >= c.first && waited < 2*hedgedAfter:
			// This owner is late only because it was asked late.
		case c.prepare != nil && !t.Local() && c.state.Verdict() == replica.Done && waited > 2*t.RoundTrip():
			waits.Record(key, activity.WaitingForPaxosPromise(t.ID), c.start)
		default:
			waits.Record(key, causeOfWaitFor(t.Node), c.start)
		}
	}
}

// hasWaitedForDisk reports whether this node's disk is slow to read, or was slow to make a promise durable.
func (c *readCall) hasWaitedForDisk(key string) bool {
	isDisk := func(d activity.Delay) bool { return d.Cause == activity.LocalDisk }
	return !c.coord.store.IsDiskResponsive(time.Now()) || slices.ContainsFunc(c.coord.owner.Waits.DelaysSince(key, c.start), isDisk)
}

// recordLateOwners records the owners that have delayed the batch, for the report of slow calls. It considers only
// the first key that did not reach its quorum promptly.
func (b *multiKeyWrite) recordLateOwners() {
	waited := time.Since(b.start)
	for n := 0; n < len(b.keys) && waited >= activity.MinWait; n++ {
		k := &b.keys[n]
		var prompt uint64
		for i := range k.answers {
			if k.answers[i].Err == nil && !k.answers[i].isLate(waited) {
				prompt |= 1 << i
			}
		}
		if !k.need.Met(prompt) {
			b.coord.recordLateOwners(k.failure.Key, k.failure.Level, k.targets, k.answers, b.start)
			return
		}
	}
}

// recordWaitForOwner records a long wait for one owner's reply, for the report of slow calls. The report lists a
// multi-key read under its first key.
func (g *multiKeyRead) recordWaitForOwner(s *ownerBatch) {
	g.coord.owner.Waits.RecordIfLong(g.keys[0], causeOfWaitFor(s.to), s.sent)
}
