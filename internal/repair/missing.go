package repair

import "example.com/kvstore/vclock"

// missing reports whether this node has lost, without a bad checksum, what the other side
// holds of a key under that dot: all owners were proven to have everything behind the
// horizon. If the horizons differ nobody can tell, since one side may have purged what
// expired in between.
func (c *comparison) missing(key []byte, dot vclock.Dot) bool {
	p := c.view.Partition(key)
	if c.floors[p].Less(dot) {
		return false
	}
	own, err := c.store.Read(key)
	return err == nil && own.Dot.Less(dot) && c.store.Horizons.Floor(p) == c.floors[p]
}

// reportMissing reports such records. The exchange brings them back like any difference, and
// the node stays a complete owner, since it is not known to lack more.
func (r *Repair) reportMissing(records int) {
	if records == 0 {
		return
	}
	r.Counts.Damages.Add(1)
	r.Counts.Missing.Add(uint64(records))
	r.life.Logger.Error("kvstore: records that this node had are gone, though no file of it is known to be damaged; another owner has them, and brings them back", "records", records)
	r.events.Damaged(Event{Missing: records})
}
