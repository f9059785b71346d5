package repair

import (
	"cmp"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
)

// fill heals by whole pages what a directory lacks that replaces a lost one (rule: fill). An exchange
// would look each record up by itself, on both sides. Of the partitions it gives those that need
// exchanges all the same: too few owners are complete, or one is of an older version.
func (r *Repair) fill(v *cluster.View, partitions ring.Set, loss store.Loss) (rest ring.Set, err error) {
	healed := 0
	job := move.Fill{Sources: map[int][]uint64{}, Loss: loss, Began: r.store.Moment(v.Number),
		Stored: func(records, bytes int) {
			r.Counts.Received.Add(uint64(records))
			r.Counts.Bytes.Add(uint64(bytes))
		},
		Healed: func(partitions int) {
			healed += partitions
			r.Counts.Healed.Add(uint64(partitions))
		},
	}
	for _, g := range v.Groups() {
		if g.Partitions = g.Partitions.Intersect(partitions); g.Partitions.Len() == 0 {
			continue
		}
		switch h := r.askHelpers(v, g, loss); {
		case h.enough:
			for p := range g.Partitions.All() {
				job.Sources[p] = h.complete
			}
		case h.absent != nil:
			err = h.absent
		default:
			rest = g.Partitions.Union(rest)
		}
	}
	failed := r.mover.Fill(v, &job)
	if healed > 0 {
		r.events.Healed(Event{Partitions: healed})
	}
	if move.CannotFill(failed) {
		return partitions, nil
	}
	return rest, cmp.Or(failed, err)
}
