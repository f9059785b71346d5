package coord

import (
	"bytes"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A Scanned is a record that a scan has found. It shares no memory with a page.
type Scanned struct {
	Key string
	replica.Record
}

var scannedSlices run.SlicePool[Scanned]

// FreePage ends the use of the slice that Scan.Page has given. The keys and values stay the caller's.
func FreePage(records []Scanned) { scannedSlices.Put(records) }

// mergePages takes the records from the owners' pages up to the key last, or all if that is nil, and joins those of
// each key. differ has the indexes of those on which the owners do not agree.
func (s *Scan) mergePages(pages []page, last []byte) (records []Scanned, differ []int) {
	var horizon uint64 // new owners may lack what lies behind it: see holdersNeeded
	for _, p := range pages {
		if !p.incoming {
			horizon = max(horizon, p.Dot.Stamp)
		}
	}
	var r replica.Read
	var joined replica.Record
	records = scannedSlices.Get(len(pages[0].Records))[:0]
	copies := resultCopier{packing: s.packing}
	copies.reserveKeyBytes(pages[0].keyBytes)
	for {
		var key []byte
		var rec *replica.Record
		agreed := true
		if common := popCommonRecord(pages); common != nil { // A key that all pages have cannot lie behind last.
			key = common.Key
			rec = &common.Record
			if s.detail != owner.Values {
				*rec = s.detail.Abridge(*rec)
			}
		} else {
			key = firstKey(pages)
			if key == nil || (last != nil && store.CompareKeys(key, last) > 0) {
				return records, differ
			}
			agreed = s.popAndMergeKey(&r, key, pages, horizon)
			joined = r.Joined()
			rec = &joined
		}
		if !agreed || s.coord.store.Clock.ObserveRecord(rec) != nil {
			differ = append(differ, len(records))
		}
		records = append(records, Scanned{Record: *rec})
		added := &records[len(records)-1]
		added.Key, added.Value = copies.copyKey(key), copies.copyValue(rec.Value)
	}
}

// popCommonRecord takes the first record from all pages if it is the same plain one in each, as it mostly is. Otherwise it
// gives nil.
func popCommonRecord(pages []page) *replica.KeyRecord {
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

// popAndMergeKey takes the records of a key from the pages that begin with it, and joins them in r. It reports whether the
// owners agree, of which new ones need not have what lies behind the horizon.
func (s *Scan) popAndMergeKey(r *replica.Read, key []byte, pages []page, horizon uint64) (agreed bool) {
	r.Reset(replica.Need{Count: len(pages)}, len(pages))
	for i := range pages {
		if p := &pages[i]; len(p.Records) > 0 && bytes.Equal(p.Records[0].Key, key) {
			r.Answer(i, s.detail.Abridge(p.Records[0].Record)) // not every owner has done that
			p.Records = p.Records[1:]
		} else {
			r.Absent(i, p.Dot.Stamp) // it agrees with a delete behind its horizon, and with no value
		}
	}
	agreed = r.Verdict() == replica.Done
	for i := range pages {
		willPullIt := pages[i].incoming && r.Joined().Dot.Stamp <= horizon
		agreed = agreed && (r.Holds(i) || willPullIt)
	}
	return agreed
}

// firstKey gives the key that comes first in any of the pages, or nil if they are all used up.
func firstKey(pages []page) (first []byte) {
	for i := range pages {
		if len(pages[i].Records) == 0 {
			continue
		}
		key := pages[i].Records[0].Key
		// Most keys are equal, and telling that is cheaper than hashing them for their order.
		if first == nil || (!bytes.Equal(key, first) && store.CompareKeys(key, first) < 0) {
			first = key
		}
	}
	return first
}
