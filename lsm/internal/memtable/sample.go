package memtable

import "slices"

// SampleTokens returns the sorted tokens of about n records, or of all records if there are fewer.
// Slots are assigned by a hash of the token, so the first slots of each shard are a random sample.
func (t *Table) SampleTokens(n int) []uint64 {
	count := t.Count()
	if count == 0 {
		return nil
	}
	share := min(float64(n)/float64(count), 1)
	var tokens []uint64
	for i := range t.shards {
		slots := t.shards[i].index.Load().slots
		for k := range int(share * float64(len(slots))) {
			if slots[k].ref() != 0 {
				tokens = append(tokens, slots[k].token.Load())
			}
		}
	}
	slices.Sort(tokens)
	return tokens
}

// RecordSizes yields the token of each record, and the size of its key and value.
func (v *View) RecordSizes(yield func(token, bytes uint64) bool) {
	for i, it := range v.items {
		r := v.At(i)
		if !yield(it.token, uint64(len(r.Key)+len(r.Value))) {
			return
		}
	}
}

// Cursor returns a cursor over the view's records with tokens in [lo, hi]. It is valid until the view is closed.
func (v *View) Cursor(lo, hi uint64) Cursor {
	return Cursor{fresh: &View{t: v.t}, cached: View{t: v.t, items: itemsInRange(v.items, lo, hi)}}
}
