package table

// maxActors bounds the dictionary of a table. Actors beyond it are stored in
// the records themselves.
const maxActors = 1 << 16

// dictionary numbers the actors of a table in order of appearance.
type dictionary struct {
	actors []uint64
	byID   map[uint64]uint64
	recent [256]uint16 // numbers by the low byte of the actor; cheaper than the map
}

// index gives the number of an actor; false when the dictionary is full and
// does not have it.
func (d *dictionary) index(actor uint64) (uint64, bool) {
	guess := &d.recent[uint8(actor)]
	if i := uint64(*guess); i < uint64(len(d.actors)) && d.actors[i] == actor {
		return i, true
	}
	i, ok := d.byID[actor]
	switch {
	case ok:
		*guess = uint16(i)
		return i, true
	case len(d.actors) == maxActors:
		return 0, false
	case d.byID == nil:
		d.byID = make(map[uint64]uint64)
	}
	i = uint64(len(d.actors))
	d.actors = append(d.actors, actor)
	d.byID[actor] = i
	return i, true
}

// adopt reports whether the actors have their places in the list as numbers. It adds those that are new.
func (d *dictionary) adopt(actors []uint64) bool {
	for place, actor := range actors {
		if i, ok := d.index(actor); !ok || i != uint64(place) {
			return false
		}
	}
	return true
}
