package lsm

import "math"

// EstimatedKeys is about how many keys have a value, without those of system tokens. It reads
// nothing. Records count as the last survey has found, which sees those of memtables only while the
// tree is calm. Until then a value counts as a new key, and a tombstone as the end of one.
func (t *Tree) EstimatedKeys() int64 {
	v := t.acquire(0)
	if v == nil {
		return 0
	}
	defer t.release(v, 0)
	keys := float64(v.balance() - v.mems[len(v.mems)-1].miscount.Load())
	for _, runs := range v.slices {
		for _, r := range runs {
			alive := r.alive.Load()
			for _, f := range r.files {
				n := float64(f.Count - min(v.droppedIn(f), f.Count))
				if alive != nil {
					keys += n * *alive
				} else {
					keys += n - 2*float64(f.Tombstones)
				}
			}
		}
	}
	return int64(math.Round(max(keys, 0)))
}

// balance is the Balance of all memtables.
func (v *version) balance() (keys int64) {
	for _, m := range v.mems {
		keys += int64(m.Balance())
	}
	return keys
}

// recount notes how many keys the memtables were found to add to the tables when they had a balance.
// Overwrites and deletes of absent keys make the difference. It holds until the oldest is flushed.
func (v *version) recount(balance int64, added float64) {
	v.mems[len(v.mems)-1].miscount.Store(balance - int64(math.Round(added)))
}
