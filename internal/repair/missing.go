package repair

import "example.com/kvstore/replica"

// proven reports whether all owners were proven to hold a record, and may not have purged it. An owner
// that was taken back to an older version still offers the stripped values that the others have purged.
func (c *comparison) proven(r replica.KeyRecord) bool {
	floor := c.floors[c.view.Partition(r.Key)]
	return !floor.Less(r.Dot) && !r.Gone(floor.Stamp)
}

// missing reports whether this node has lost, without a bad checksum, a record that the other side has
// sent. If the horizons differ nobody can tell, since one side may have purged what expired in between.
func (c *comparison) missing(r replica.KeyRecord) bool {
	if !c.proven(r) {
		return false
	}
	p := c.view.Partition(r.Key)
	own, err := c.store.Read(r.Key)
	return err == nil && own.Dot.Less(r.Dot) && c.store.Horizons.Floor(p) == c.floors[p]
}

// reportMissing reports those of the received records that are missing. The exchange brings them back
// like any difference, and the node stays a complete owner, since it is not known to lack more.
func (c *comparison) reportMissing(received []replica.KeyRecord) {
	records := 0
	for _, r := range received {
		if c.missing(r) {
			records++
		}
	}
	if records == 0 {
		return
	}
	c.Counts.Damages.Add(1)
	c.Counts.Missing.Add(uint64(records))
	c.life.Logger.Error("kvstore: records that this node had are gone, though no file of it is known to be damaged; another owner has them, and brings them back", "records", records)
	c.events.Damaged(Event{Missing: records})
}
