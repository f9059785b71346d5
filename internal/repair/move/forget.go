package move

import (
	"bytes"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// maxForgotten bounds the records that one page deletes here.
const maxForgotten = 1 << 14

// holds reports whether this node may have a record with a token from lo to hi.
func (x *pass) holds(lo, hi uint64) bool {
	for range x.store.Engine().Salvage(lo, hi) {
		return true
	}
	return false
}

// forget adds to a page, which has the tokens from lo on, the deletes of what this node holds and
// the page lacks behind its horizon. An older copy of a directory that was half filled holds such
// records, and so may one that has lost the table with their deletes. If there are many, the page
// ends earlier.
func (x *pass) forget(pg *page, lo uint64, horizon vclock.Dot) error {
	if horizon.IsZero() || !defences.HealDrop {
		return nil
	}
	var deletes []replica.KeyRecord
	end, last := pg.after.next-1, lo
	for rec, err := range x.store.Engine().Salvage(lo, end) {
		if err != nil {
			return errs.FromEngine(err)
		}
		if len(deletes) >= maxForgotten && rec.Token != last {
			end, pg.after.next, pg.after.done = last, last+1, false
			break
		}
		last = rec.Token
		if d, ok, err := replica.Forgotten(store.Record(rec), pg.find(rec), horizon); err != nil {
			return err
		} else if ok {
			deletes = append(deletes, replica.KeyRecord{Key: bytes.Clone(rec.Key), Record: d})
		}
	}
	return pg.merge(deletes, end)
}

// find gives the page's record of the key of rec, or none.
func (pg *page) find(rec lsm.Record) replica.Record {
	i, found := slices.BinarySearchFunc(pg.records, rec.Key, func(r replica.KeyRecord, key []byte) int { return store.CompareKeys(r.Key, key) })
	if !found {
		return replica.Record{}
	}
	return pg.records[i].Record
}
