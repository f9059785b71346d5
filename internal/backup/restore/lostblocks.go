package restore

import (
	"log/slog"
	"maps"
	"slices"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
)

// maxReportedKeys limits the keys that a warning names, because a table with a corrupt index is lost as a whole.
const maxReportedKeys = 1000

// reportLostBlocks warns if src has lost blocks of its tables. The keys in those blocks are unknown, but it names the
// restored ones that a lost write or delete may have replaced.
func (c *BackupSet) reportLostBlocks(src *source, log *slog.Logger) error {
	lostRanges := src.store.LostBlocks()
	if len(lostRanges) == 0 {
		return nil
	}
	suspects := map[string]bool{}
	hasMore := false
	for _, lost := range lostRanges {
		// The older value may come from any source, or from a hint.
		err := mergeSources(c.sources, c.Epoch.Ring, lost.Lo, min(lost.Hi, store.LastToken), func(rec lsm.Record) bool {
			// A causal record is merged with older ones, so it may be incomplete however new it is.
			if rec.Kind != lsm.Causal && lost.MaxDot.Less(rec.Max) {
				return true
			}
			hasMore = len(suspects) == maxReportedKeys
			if !hasMore {
				suspects[group.Quote(string(rec.Key))] = true
			}
			return !hasMore
		})
		if err != nil {
			return err
		}
	}
	log.Warn("kvstore: restore: the bad blocks of a source are skipped, so writes that no other source has are lost; "+
		"the listed keys may have older values, or may be deleted keys that reappear",
		"source", src.dir, "ranges", len(lostRanges), "keys", slices.Sorted(maps.Keys(suspects)), "more_keys", hasMore)
	return nil
}
