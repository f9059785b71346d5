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
