package archive

import (
	"slices"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/replica"
)

// This file checks the invariants of coverage.go and prune.go, under the build tag "invariants". Each check comes to
// its answer by another way than the code that it checks. All work on the headers in memory, and make no request.

// checkCoverage checks each class of a history whose coverage has been computed.
func (h *History) checkCoverage(placements []uint64) {
	for _, c := range h.classes {
		c.checkLastPartition(placements)
		c.checkCountingOwners()
		for _, span := range c.covered {
			c.checkReadQuorum(span.From)
			c.checkReadQuorum(span.Through)
		}
	}
}

// checkLastPartition wants the class's last partition to have, by itself, the coverage that was computed for the first.
func (c *partitionClass) checkLastPartition(placements []uint64) {
	p := len(c.history.classOf) - 1
	for c.history.classOf[p] != c {
		p--
	}
	own := c.history.newClass(p, placements)
	invariants.Check(slices.Equal(own.covered, c.covered), "archive-covers",
		"partition %d is covered at %v, but its class at %v", p, own.covered, c.covered)
}

// checkReadQuorum wants a covered time to have a term in which the owners whose tails end before it are no majority.
// They could otherwise have acknowledged a write that the archive lacks.
func (c *partitionClass) checkReadQuorum(at int64) {
	hasQuorum := at == c.history.bootstrappedAt
	for i, t := range c.intervals {
		isOver := i+1 < len(c.intervals) && c.intervals[i+1].followsPrevious && c.intervals[i+1].began <= at
		if at < t.began || isOver {
			continue
		}
		isSilent := func(owner int32) bool {
			return !slices.ContainsFunc(c.history.chains[t.epoch.Members[owner].UID], func(ch *tailChain) bool {
				return ch.last.Through >= at || ch.epochEntryTime(t.next) < never
			})
		}
		hasQuorum = hasQuorum || !hasMajority(restore.Quorums(t.epoch.Ring, c.partition), isSilent)
	}
	invariants.Check(hasQuorum, "archive-covers", "partition %d is covered at %d, which the tails of a majority do not reach", c.partition, at)
}

// checkCountingOwners wants each time to be covered that a status may derive from the owners that count.
func (c *partitionClass) checkCountingOwners() {
	if len(c.intervals) == 0 {
		return
	}
	e, counting, lastChange := c.intervals[len(c.intervals)-1].epoch, c.history.Counting(c.partition), c.history.LastChange()
	groups := slices.Concat(restore.Quorums(e.Ring, c.partition), restore.Quorums(e.Target(), c.partition))
	for _, uid := range counting {
		at := c.history.LastTail(uid).Through
		isBehind := func(owner int32) bool {
			other := e.Members[owner].UID
			return !slices.Contains(counting, other) || c.history.LastTail(other).Through < at
		}
		if at >= lastChange && !hasMajority(groups, isBehind) {
			invariants.Check(c.covered.contains(at), "archive-covers",
				"the owners %x count for partition %d and have reached %d, but it is covered at %v", counting, c.partition, at, c.covered)
		}
	}
}

// hasMajority reports whether the owners that match are a majority of any group.
func hasMajority(groups [][]int32, matches func(owner int32) bool) bool {
	return slices.ContainsFunc(groups, func(owners []int32) bool {
		others := slices.DeleteFunc(slices.Clone(owners), matches)
		return len(owners)-len(others) >= replica.Majority(len(owners))
	})
}

// checkDeletes computes the catalog that will be left without the objects, and compares it with the present one.
func (p *Pruner) checkDeletes(c *Catalog, objects []string, keepFrom int64) {
	if len(objects) == 0 {
		return
	}
	toDelete := map[string]bool{}
	for _, name := range objects {
		toDelete[name] = true
	}
	isDeleted := func(u *Upload) bool { return toDelete[u.String()] }
	for _, u := range c.uploads {
		for i := range u.Parts {
			invariants.Check(isDeleted(u) || !toDelete[u.partName(i).String()], "archive-keeps", "part %d of %v goes, and its head stays", i, u.Name)
		}
	}
	for _, n := range c.compactedTails {
		isReplaced := slices.ContainsFunc(c.uploads, func(fold *Upload) bool { return fold.includes(n) && p.verified[fold.Name] != 0 })
		invariants.Check(isReplaced || !toDelete[n.String()], "archive-keeps", "%v goes, and no fold of it was read", n)
	}
	if !slices.ContainsFunc(c.uploads, isDeleted) {
		return
	}

	left := c.withoutUploads(isDeleted)
	for _, f := range left.Flaws {
		invariants.Check(len(c.Flaws) > 0 || left.IsHarmless(f), "archive-keeps", "after pruning, %s", f.text)
	}
	// A base that was not read may be damaged, so the kept times must do without it.
	proven := c.withoutUploads(func(u *Upload) bool { return isDeleted(u) || (u.Kind == Base && p.verified[u.Name] == 0) })
	for i, h := range c.Histories {
		from := keepFrom
		if i == len(c.Histories)-1 {
			from = min(from, h.Covered.Last())
		}
		h.checkRetainedCoverage(proven.History(h.Cluster), from, isDeleted)
	}
}

// withoutUploads gives the histories and flaws that the catalog would have without some uploads.
func (c *Catalog) withoutUploads(isGone func(*Upload) bool) *Catalog {
	left := new(Catalog)
	left.buildHistories(slices.DeleteFunc(slices.Clone(c.uploads), isGone))
	return left
}

// checkRetainedCoverage wants what is left of a history, which may be nil, to cover the same times since from, with the same records.
func (h *History) checkRetainedCoverage(left *History, from int64, isDeleted func(*Upload) bool) {
	kept := h.Covered.Since(from)
	if kept == nil {
		return
	}
	var covered Spans
	if left != nil {
		covered = left.Covered
	}
	invariants.Check(covered.includes(kept), "archive-keeps", "cluster %s is to keep %v, but the bases that stay and were read cover %v", h.Cluster, kept, covered)
	if left == nil {
		return
	}
	// Pruning goes by the times in names, while a reader goes by stamps. It also takes the records of owners that do not count.
	for _, c := range left.classes {
		var byNewer Spans // A reader takes the newest base that covers its time.
		for _, b := range slices.Backward(c.bases) {
			times := intersection(b.covered, kept)
			if byNewer.includes(times) {
				continue
			}
			byNewer = union(byNewer, times)
			for _, s := range h.classOf[c.partition].sourcesAboveBase(&b, times.Last()) {
				invariants.Check(!isDeleted(s.Upload), "archive-keeps", "%v goes, but has records above the horizon %d of a base that readers take", s.Name, Millis(b.horizon))
			}
		}
	}
}

// checkTailsContiguous wants the tails of a fold to be of one stream and without a gap, since the fold's name claims all times
// from the first to the last.
func checkTailsContiguous(tails []*Upload) {
	for i, next := range tails[1:] {
		invariants.Check(next.Stream == tails[i].Stream && next.From <= tails[i].Through, "archive-covers", "a fold hides the gap between %v and %v", tails[i].Name, next.Name)
	}
}
