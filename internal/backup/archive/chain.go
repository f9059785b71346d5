package archive

import (
	"slices"
	"time"
)

// This file tells what the archive has of one owner. coverage.go has the model, and adds the owners up.

// A tailChain is a sequence of one node's tails without a gap. It has all that the node logged from first.From through
// last.Through. A crash, a full buffer or a lost object ends a chain, and pruning shortens it at the front.
type tailChain struct {
	first, last *Upload
	// markers are the epochs that the node was in, ascending. There is at least one.
	markers []Mark
}

// epochEntryTime is when the node was first in that epoch or a later one, or never.
func (c *tailChain) epochEntryTime(epoch uint64) int64 {
	if i := slices.IndexFunc(c.markers, func(m Mark) bool { return m.Epoch >= epoch }); i >= 0 {
		return c.markers[i].Time
	}
	return never
}

// spansUpload reports whether the node read a base or a patch during the chain and in the term. The chain then has
// whatever the node has logged too late for that scan.
func (c *tailChain) spansUpload(upload *Upload, t *ownershipInterval) bool {
	duringChain := upload.Stream == c.first.Stream && c.first.From <= upload.From && upload.Through <= c.last.Through
	return duringChain && t.first <= upload.Epoch && upload.Epoch < t.next
}

// reachesGapOf reports whether the chain has the moment from which a patch bridges.
func (c *tailChain) reachesGapOf(patch *Upload) bool {
	return c.first.Stream == patch.GapStream && c.first.From <= patch.GapFrom && patch.GapFrom <= c.last.Through
}

// An tailAssumption is how far the last tail of a node is taken to reach.
type tailAssumption int

const (
	asUploaded tailAssumption = iota // It reaches to its end.
	asIdle                           // An idle node stays so until its next heartbeat.
	asClosed                         // That too, and a closed node stays closed.
)

// chainEndTime is the last time of a chain.
func (h *History) chainEndTime(ch *tailChain, assumed tailAssumption) int64 {
	last := ch.last
	switch {
	case last.Closed && assumed == asClosed && last == h.LastTail(last.UID):
		return never
	case last.Idle && assumed != asUploaded && last == h.LastTail(last.UID):
		return last.Through + (Heartbeat + time.Minute).Milliseconds()
	}
	return last.Through
}

// A chainStartTimes has the times from which a chain gives all that its node held, and all that it logged in a term. Each
// may be never.
type chainStartTimes struct{ held, logged int64 }

// timesArchivedBy gives the times at which the archive has all that an owner held above the base's horizon, and those
// at which it has at least all that the owner had logged in the term. The second include the first.
func (c *partitionClass) timesArchivedBy(uid uint64, t *ownershipInterval, b *baseBackup, assumed tailAssumption) (held, logged Spans) {
	var starts []chainStartTimes // of the chains so far
	wasInInterval := false
	for _, ch := range c.history.chains[uid] {
		from := chainStartTimes{held: c.heldDataArchivedSince(ch, t, b), logged: never}

		// A chain that began before the term has all that was logged in it, unless the node enters it a second time:
		//
		//  1. A's directory is copied. A then enters the term, and acknowledges a write that it does not upload.
		//  2. A is started on the copy, and begins a new chain in the epoch before the term.
		//  3. A enters the term again. The new chain seems to have all of it, and lacks the write.
		//
		// TestAnOwnerThatEntersATermTwiceDoesNotCountByItsSecondChain stages this.
		if ch.markers[0].Epoch < t.first && !wasInInterval {
			from.logged = 0
		}
		wasInInterval = wasInInterval || ch.epochEntryTime(t.first) < never

		from = c.applyBridgingPatches(from, ch, t, starts)
		starts = append(starts, from)

		through := c.history.chainEndTime(ch, assumed)
		if ch.epochEntryTime(t.next) < never { // The owner has left the term, and logs nothing more of it.
			through = never
		}
		held = union(held, spanBetween(from.held, through))
		logged = union(logged, spanBetween(min(from.held, from.logged), through))
	}
	return held, logged
}

// heldDataArchivedSince is the time from which a chain, with the scans during it, has all that its node held above the base's
// horizon. It is never if there is no such time.
func (c *partitionClass) heldDataArchivedSince(ch *tailChain, t *ownershipInterval, b *baseBackup) int64 {
	since := int64(never)
	// No record is logged before its stamp. So a chain that was in the term before the horizon has all above it.
	if ch.epochEntryTime(t.first) < Millis(b.horizon) {
		since = ch.first.From
	}
	if b.upload != nil && ch.spansUpload(b.upload, t) {
		since = min(since, b.ended)
	}
	// A patch must reach down to the horizon of the base:
	//
	//  1. A uploads a base with the horizon 10, and nothing after that.
	//  2. At 15 the owners acknowledge a write, which none of them uploads.
	//  3. The horizon rises to 20, and B and C upload patches from there. Neither these nor the base have the write.
	//
	// TestAPatchCountsOnlyForABaseWhoseHorizonItReaches stages this.
	for _, patch := range c.patches {
		if ch.spansUpload(patch, t) && patch.extentOf(c.partition).Horizon <= b.horizon {
			since = min(since, patch.Through)
		}
	}
	return since
}

// applyBridgingPatches lets a chain take over the start of an earlier one, from the end of a patch that bridges the gap
// between them. earlier are the starts of the node's chains before ch. The times in the gap stay lost:
//
//  1. A's tails reach to 20. A logs a write at 25, overwrites it at 28, and crashes.
//  2. At 40 A uploads a patch of what it holds above the horizons that it had at 20 (rule: archive-hold).
//  3. The patch has the second write and not the first, and does not tell when either was logged.
//
// TestAPatchBridgesAGapFromItsEndOn stages this.
func (c *partitionClass) applyBridgingPatches(from chainStartTimes, ch *tailChain, t *ownershipInterval, earlier []chainStartTimes) chainStartTimes {
	chains := c.history.chains[ch.first.UID]
	for _, patch := range c.patches {
		if !ch.spansUpload(patch, t) || !patch.extentOf(c.partition).Bridges {
			continue
		}
		for i, before := range earlier {
			if chains[i].reachesGapOf(patch) {
				// A bridge counts once the earlier chain has counted and the patch has ended. The earliest bridge wins.
				from.held = min(from.held, max(before.held, patch.Through))
				from.logged = min(from.logged, max(before.logged, patch.Through))
			}
		}
	}
	return from
}
