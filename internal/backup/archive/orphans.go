package archive

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// An upload stores its data in part objects, and then commits by storing a head object. orphanTimeout is how long
// parts may exist without a head before the upload is considered failed.
const orphanTimeout = 24 * time.Hour

// findOrphans returns the leftovers of unfinished uploads, keyed by their names in the bucket. They are data
// objects whose upload never stored its header, and temporary files if the bucket is a local directory.
func (c *Catalog) findOrphans() map[string]Name {
	hasHead := map[Name]bool{}
	for _, n := range c.sortedUploadNames() {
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

// expiredOrphanObjects returns the objects of uploads that have been unfinished for so long that they must have failed.
// An upload stores its data (the parts) first and its header (the head) last. A part's age counts from when this
// pruner first saw it, because the time in its name can be much older:
//
//  1. A compacts log segments that are days old. It stores the first part, whose name has the time of the oldest
//     segment.
//  2. B lists the bucket, and finds a part that is days old and has no head.
//  3. A stores the head, and deletes the log segments. If B deleted the part, their records would be gone.
//
// TestOnlyPartsThatStayWithoutAHeadAreDeleted reproduces this.
func (p *Pruner) expiredOrphanObjects(c *Catalog, now int64) (names []string) {
	orphans := c.findOrphans()
	seenSince := map[string]int64{}
	for _, name := range slices.Sorted(maps.Keys(orphans)) {
		seenSince[name] = cmp.Or(p.orphans[name], now)
		timeout := orphanTimeout
		// Shorten the timeout to an hour if the unfinished upload is far older than the retention period. Each
		// restart resets the timer, so with the usual 24 hours, a node that restarts daily would never delete the
		// upload.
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
