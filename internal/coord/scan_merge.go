package coord

import (
	"bytes"
	"slices"
	"unsafe"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A ScannedRecord is a key and record that a scan has found.
type ScannedRecord struct {
	Key string
	replica.Record
	// AsOfMillis is the Unix time by which the caller must check the record's expiry.
	AsOfMillis int64
}

var scannedSlices run.SlicePool[ScannedRecord]

// FreePage recycles a slice returned by Scan.NextPage. It does not affect the keys and values.
func FreePage(records []ScannedRecord) { scannedSlices.Put(records) }

// mergePages merges the owners' records key by key, up to lastKey, or to the end if lastKey is nil. mismatches
// lists the indexes of the records on which the owners disagree, or which a ballot may undo.
func (s *Scan) mergePages(pages []scanPage, lastKey []byte) (records []ScannedRecord, mismatches []int) {
	// A new owner needs no read repair for writes up to the tombstone GC horizon. Every old owner has those writes,
	// so they will arrive with the rest of the partition. Use the highest horizon that an old owner reports.
	var horizon uint64
	for _, p := range pages {
		if !p.incoming {
			horizon = max(horizon, p.Dot.Stamp)
		}
	}
	// Move all pages that include values to the front, because the merge keeps the first of several equal records.
	// One such page is not enough, since a new owner's page may lack the key.
	withValues := 0
	for i := range pages {
		if !pages[i].omitsValues {
			pages[withValues], pages[i] = pages[i], pages[withValues]
			withValues++
		}
	}
	someOmitValues := slices.ContainsFunc(pages, func(p scanPage) bool { return p.omitsValues })
	contested := s.contestedKeys(pages)
	var r replica.Read
	var joined replica.Record
	records = scannedSlices.Get(len(pages[0].Records))[:0]
	for {
		var key []byte
		var rec *replica.Record
		agreed := true
		if common := popCommonFirstRecord(pages); common != nil {
			// This key is in every page, so it cannot lie past the end of the shortest page, where the merge must
			// stop.
			key = common.Key
			rec = &common.Record
			if s.detail != owner.Values {
				*rec = s.detail.TruncateValues(*rec)
			}
		} else {
			key = firstKey(pages)
			if key == nil || (lastKey != nil && store.CompareKeys(key, lastKey) > 0) {
				return records, mismatches
			}
			agreed = s.popAndMergeKey(&r, key, pages, horizon)
			joined = r.Joined()
			rec = &joined
			if someOmitValues && mayLackValue(rec) {
				agreed = false
			}
		}
		if !agreed || contested.MayInclude(key, rec) || s.coord.store.Clock.ObserveRecord(rec) != nil {
			mismatches = append(mismatches, len(records))
		}
		records = append(records, ScannedRecord{})
		added := &records[len(records)-1]
		added.Record = *rec
		if s.packing == Packed {
			added.Key = unsafe.String(unsafe.SliceData(key), len(key))
		} else {
			added.Key = string(key)
			added.Value = store.CloneValue(rec.Value)
		}
	}
}

// contestedKeys returns the keys that any owner has marked. A scan of one owner or one data centre ignores the marks,
// because only a majority can finish a ballot.
func (s *Scan) contestedKeys(pages []scanPage) (keys owner.ContestedKeys) {
	if len(pages) == 1 || s.level.isLocal() {
		return 0
	}
	for i := range pages {
		keys |= owner.ContestedKeysOf(&pages[i].ScanReply)
	}
	return keys
}

// mayLackValue reports whether a merged record may be missing its value. To save bandwidth, a scan can ask one
// owner for whole records, and let the others omit the values. The value is then missing if that one owner is
// stale, or has already discarded the record as expired.
func mayLackValue(rec *replica.Record) bool {
	return len(rec.Value) == 0 && !rec.Tombstone && rec.Deadline >= 0
}

// popCommonFirstRecord is the fast path of mergePages. If all pages begin with the same non-causal record, it removes
// and returns that record. Otherwise it returns nil.
func popCommonFirstRecord(pages []scanPage) *replica.KeyRecord {
	if len(pages[0].Records) == 0 || pages[0].Records[0].Causal {
		return nil
	}
	first := &pages[0].Records[0]
	for i := 1; i < len(pages); i++ {
		if len(pages[i].Records) == 0 {
			return nil
		}
		other := &pages[i].Records[0]
		if other.Causal || other.Dot != first.Dot || other.Deadline != first.Deadline || !bytes.Equal(other.Key, first.Key) {
			return nil
		}
	}
	for i := range pages {
		pages[i].Records = pages[i].Records[1:]
	}
	return first
}

// popAndMergeKey removes key from the front of the pages and merges its records in r. It reports whether the owners
// agree. An owner that is still receiving the partition is allowed to lack records older than the tombstone GC
// horizon.
func (s *Scan) popAndMergeKey(r *replica.Read, key []byte, pages []scanPage, horizon uint64) (agreed bool) {
	r.Reset(replica.Need{Count: len(pages)}, len(pages))
	for i := range pages {
		if p := &pages[i]; len(p.Records) > 0 && bytes.Equal(p.Records[0].Key, key) {
			// Truncate the value as the scan requested, because not every owner does so itself.
			r.Answer(i, s.detail.TruncateValues(p.Records[0].Record))
			p.Records = p.Records[1:]
		} else {
			// This owner has no record of the key. Pass on its tombstone GC horizon. If the other owners hold only
			// a tombstone older than that horizon, this owner has simply purged it and needs no repair.
			r.Absent(i, p.Dot.Stamp)
		}
	}
	agreed = r.Verdict() == replica.Done
	for i := range pages {
		willStreamIt := pages[i].incoming && r.Joined().Dot.Stamp <= horizon
		agreed = agreed && (r.Holds(i) || willStreamIt)
	}
	return agreed
}

// firstKey returns the key that comes first in any of the pages, or nil if they are all used up.
func firstKey(pages []scanPage) (first []byte) {
	for i := range pages {
		if len(pages[i].Records) == 0 {
			continue
		}
		key := pages[i].Records[0].Key
		// The pages usually begin with the same key, so test for equality first. CompareKeys is slower, because it
		// hashes both keys.
		if first == nil || (!bytes.Equal(key, first) && store.CompareKeys(key, first) < 0) {
			first = key
		}
	}
	return first
}
