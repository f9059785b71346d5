package archive

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// orphanTimeout is how long parts may be seen without a head before their upload is taken to have failed.
const orphanTimeout = 24 * time.Hour

// findOrphans gives the parts that have no head, and the files that a Dir has not finished, by their names in the bucket.
func (c *Catalog) findOrphans() map[string]Name {
	hasHead := map[Name]bool{}
	for _, n := range c.headNames() {
		hasHead[n.partName(0)] = true
	}
	orphans := maps.Clone(c.unfinished)
	for n := range c.listed {
		if !hasHead[n.partName(0)] {
			orphans[n.String()] = n
		}
	}
	return orphans
}

// expiredOrphans notes the catalog's orphans, and names those that this pruner has seen for long enough. The time in
// a name does not tell whether an upload has failed:
//
//  1. A folds tails that are days old. It stores the first part, whose name has the time of the oldest tail.
//  2. B lists the bucket, and finds a part that is days old and has no head.
//  3. A stores the head, and deletes the tails. If B deleted the part, their records would be gone.
//
// TestOnlyPartsThatStayWithoutAHeadAreDeleted stages this.
func (p *Pruner) expiredOrphans(c *Catalog, now int64) (names []string) {
	orphans := c.findOrphans()
	seenSince := map[string]int64{}
	for _, name := range slices.Sorted(maps.Keys(orphans)) {
		seenSince[name] = cmp.Or(p.orphans[name], now)
		timeout := orphanTimeout
		// Nodes may never run for a whole day, so a part that is far older than all that is kept goes sooner.
		if now-orphans[name].From > (3*p.Keep + orphanTimeout).Milliseconds() {
			timeout = time.Hour
		}
		if now-seenSince[name] > timeout.Milliseconds() {
			names = append(names, name)
		}
	}
	p.orphans = seenSince
	return names
}
