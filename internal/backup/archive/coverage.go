package archive

import (
	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// This file computes which times the archive covers (rule: archive-covers). It reads only headers, and makes no request.
//
// The model. The state of a partition at the time T is a base, joined with the records above the base's horizon that
// its owners had logged by T. The partition's history is a sequence of terms, in each of which it keeps its owners
// (term.go). An acknowledged write was logged by a majority of one term's owners, so a read quorum of these owners has
// it. The archive can have an owner's share of a term in two ways (chain.go):
//
//	held    all that the owner held above the horizon, which includes what it took over from earlier terms
//	logged  all that the owner logged in this term, which may be nothing of earlier terms
//
// No write of a term, or of those before it, is missing at T if
//
//	a read quorum has archived what it held at T, or
//	a read quorum has archived what it had logged by T, and no write of the earlier terms is missing.
//
// A base is complete at T if that is true of the term that was in force at T. It covers T if it was also read by then.
// A cluster's time is covered if each partition has a base that covers it.
//
// One function decides what an owner has archived, and all else follows from its answer:
//
//	timesArchivedBy ─┬─ timesWithReadQuorum ── cover ── base.covered    what a restore and pruning go by
//	            └─ countingOwners ── base.counting      what the status goes by
//
// So a change of which owners count belongs into timesArchivedBy. If it reads more of a partition, History.signature must hash
// that. checkLastPartition fails if it does not, and checkCountingOwners if the two branches disagree. No check can see
// what a gap has lost, so the tests that the races name stage those, and TestSimArchive compares restores with the writes.
//
// Invariants:
//   - Coverage errs only towards too little. What a gap in the tails, a term without tails or a silent owner may hide
//     counts as missing.
//   - Each base is judged by itself. An owner may count for one base and not for another, so owners that count for
//     different bases make no quorum (TestOwnersThatCountForDifferentBasesDoNotAddUp in package archiver).
//   - All partitions of a class have the same coverage. So History.signature must hash all that is read of a partition
//     here, in term.go and in chain.go.
//   - From History.LastChange on, a time is covered once a read quorum of the owners that count has archived it. The
//     status relies on that, since it reads no object.
//
// invariants.go checks the first and the last two. The races in these files have the owners A, B and C.

// A partitionClass is the partitions that have had the same owners, bases and patches, and so have the same coverage.
type partitionClass struct {
	history *History
	// partition is the first of the class, and stands for all.
	partition int
	// terms, bases and patches have the newest last.
	intervals []ownershipInterval
	bases     []baseBackup
	patches   []*Upload
	// covered are the times that some base covers. coveredIfIdle has those too that follow if idle nodes have stayed idle.
	covered, coveredIfIdle Spans
}

// A baseBackup is a state of a class that tails can be joined with.
type baseBackup struct {
	// upload is nil for the state that the cluster began with, which is its parent's, or empty.
	upload *Upload
	// horizon is the stamp up to which the base has every write.
	horizon uint64
	// The base was read in epoch, and the reading was over at the time ended.
	epoch uint64
	ended int64
	// complete are the times at which no acknowledged write is missing from the base and the uploads above its horizon.
	// covered are those of them that can be restored from it: see timesSinceRead.
	complete, covered Spans
	// countingOwners are the UIDs of the newest term's owners whose next tails will extend complete.
	countingOwners []uint64
}

// newClass computes the coverage of partition p. placements are the numbers of those that tails refer to, ascending.
func (h *History) newClass(p int, placements []uint64) *partitionClass {
	c := &partitionClass{history: h, partition: p}
	for _, number := range placements {
		c.addInterval(h.placements[number])
	}
	c.addBasesAndPatches()
	for i := range c.bases {
		b := &c.bases[i]
		b.complete, b.countingOwners = c.computeCompleteTimes(b, asUploaded)
		b.covered = b.timesSinceRead(b.complete)
		c.covered = union(c.covered, b.covered)

		completeIfIdle, _ := c.computeCompleteTimes(b, asIdle)
		c.coveredIfIdle = union(c.coveredIfIdle, b.timesSinceRead(completeIfIdle))
	}
	return c
}

// addBasesAndPatches sets the bases and patches that have the class's partitions.
func (c *partitionClass) addBasesAndPatches() {
	beganEmpty := c.history.Origin.Cluster == ""
	if beganEmpty || c.history.parent != nil {
		c.bases = append(c.bases, baseBackup{ended: c.history.Tails[0].Began})
	}
	for _, u := range c.history.basesAndPatches {
		switch x := u.extentOf(c.partition); {
		case x == nil:
		case u.Kind == Base:
			c.bases = append(c.bases, baseBackup{upload: u, horizon: x.Horizon, epoch: u.Epoch, ended: u.Through})
		default:
			c.patches = append(c.patches, u)
		}
	}
}

// timesSinceRead leaves out the times before an uploaded base was read, since it may have writes from after them:
//
//  1. At 20 a key has the value x.
//  2. At 25 the owners overwrite it with y.
//  3. At 30 A reads a base. It lacks no write of the time 20, but it has y, and a reader cannot take that out.
//
// TestABaseCoversNoTimeBeforeItWasRead stages this.
func (b *baseBackup) timesSinceRead(times Spans) Spans {
	if b.upload == nil {
		return times
	}
	return times.Since(b.ended)
}

// computeCompleteTimes gives the times at which b is complete under an assumption, and the owners that count for it.
func (c *partitionClass) computeCompleteTimes(b *baseBackup, assumed tailAssumption) (complete Spans, counting []uint64) {
	if b.upload == nil { // Nothing was written before the cluster was founded, so that moment needs no quorum.
		complete = spanBetween(max(c.history.bootstrappedAt, 1), c.history.bootstrappedAt)
	}
	// noneMissing are the times at which no write of the terms so far is missing.
	noneMissing := spanBetween(0, never)
	for i := range c.intervals {
		t := &c.intervals[i]
		if t.invalidatesBase(b) {
			return complete, nil
		}

		// A term of which no tail tells may have had writes:
		//
		//  1. While the bucket is away, the partition gets other owners, which acknowledge a write.
		//  2. It moves on to A, B and C, which pull that write. The tails of step 1 never arrive.
		//  3. The tails of A, B and C have all that they log as owners. The write is in none of them.
		//
		// TestATermWithoutTailsBreaksTheSequence stages this.
		if !t.followsPrevious {
			noneMissing = nil
		}

		// What a quorum has logged is enough only together with the earlier terms:
		//
		//  1. A and B acknowledge a write, and crash before they upload it.
		//  2. A new term begins. The owners have the write on their disks, and log it no second time.
		//  3. Their new tails have the whole new term. Only a patch or a base brings the write.
		//
		// TestANewTermDoesNotMakeUpForAGapInTheOneBefore stages this.
		held, logged := c.timesArchivedByOwners(t, b, assumed)
		// The earlier terms are whole once a quorum's chains reach past their end, and noneMissing then has no end.
		// Only the last term's owners are returned.
		hasEarlierIntervals := noneMissing.contains(never)
		counting = c.countingOwners(t, held, logged, hasEarlierIntervals)
		noneMissing = union(c.timesWithReadQuorum(t.epoch.Ring, held), intersection(c.timesWithReadQuorum(t.epoch.Ring, logged), noneMissing))
		if t.forced { // See term.voids.
			noneMissing = nil
		}
		complete = union(complete, intersection(noneMissing, c.timesInForce(i, assumed)))
	}
	return complete, counting
}

// timesArchivedByOwners is timesArchivedBy for each owner of a term, by its index among the members.
func (c *partitionClass) timesArchivedByOwners(t *ownershipInterval, b *baseBackup, assumed tailAssumption) (held, logged map[int32]Spans) {
	held = map[int32]Spans{}
	logged = map[int32]Spans{}
	for _, owner := range t.epoch.Ring.Owners(c.partition) {
		held[owner], logged[owner] = c.timesArchivedBy(t.epoch.Members[owner].UID, t, b, assumed)
	}
	return held, logged
}

// countingOwners gives the UIDs of a term's owners whose share the archive has up to their newest tails.
// hasEarlierTerms says that it has all writes of the terms before.
func (c *partitionClass) countingOwners(t *ownershipInterval, held, logged map[int32]Spans, hasEarlierIntervals bool) (uids []uint64) {
	for _, owner := range t.epoch.Ring.Owners(c.partition) {
		last := c.history.LastTail(t.epoch.Members[owner].UID)
		if last == nil {
			continue
		}
		if held[owner].contains(last.Through) || (hasEarlierIntervals && logged[owner].contains(last.Through)) {
			uids = append(uids, last.UID)
		}
	}
	return uids
}

// timesWithReadQuorum gives the times that a read quorum of the owners in r has, among all of them and in each data centre.
// Fewer owners may all have missed a write:
//
//  1. A and B acknowledge a write, which C misses.
//  2. C uploads a tail that ends after the write, and does not have it.
//  3. A and B are lost before they upload theirs.
//
// TestATimeIsCoveredOnceAReadQuorumHasArchivedIt stages this.
func (c *partitionClass) timesWithReadQuorum(r *ring.Ring, ofOwner map[int32]Spans) Spans {
	var ofGroups []Spans
	for _, owners := range restore.Quorums(r, c.partition) {
		var each []Spans
		for _, owner := range owners {
			each = append(each, ofOwner[owner])
		}
		ofGroups = append(ofGroups, timesInAtLeast(ReadQuorum(len(owners)), each...))
	}
	return intersection(ofGroups...)
}

// ReadQuorum is how many of n owners have every write of a majority between them.
func ReadQuorum(n int) int { return n - replica.Majority(n) + 1 }
