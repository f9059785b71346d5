package memtable

import (
	"bytes"
	"slices"

	"example.com/kvstore/lsm/internal/base"
)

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

// Find returns the view's record for a key. Its slices point into the memtable.
func (v *View) Find(token uint64, key []byte) (base.Record, bool) {
	for _, it := range itemsInRange(v.items, token, token) {
		s, p := v.locate(it)
		if r := s.recordAt(p); bytes.Equal(r.Key, key) {
			return r, true
		}
	}
	return base.Record{}, false
}
