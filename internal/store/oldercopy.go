package store

import (
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Unpromised reports whether another owner has a horizon, of one of the partitions, that this node
// never promised. Then its directory is an older copy of itself (rule: older-copy).
func (h *Horizons) Unpromised(partitions ring.Set, theirs []vclock.Dot) bool {
	for p := range partitions.All() {
		if theirs[p].Stamp > h.At(p).Promised {
			return defences.OldCopy
		}
	}
	return false
}
