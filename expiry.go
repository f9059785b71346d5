package kvstore

import (
	"context"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/replica"
)

// This file has what a read does about values that expire around the time of its answers.

// itemAt is item for what a call at a level has found. A strong one has judged expiry already, and has
// had an expired value deleted. One that has expired since must not be missed by this caller, and then
// be found by another whose node has a slower clock (rule: seal).
func (db *DB) itemAt(level Consistency, key string, rec replica.Record, clock func() time.Time) (Item, error) {
	mayExpire := rec.Causal || rec.Deadline != 0
	if level != Strong || !mayExpire {
		return db.opts.Conflicts.item(key, rec, clock)
	}
	now := clock()
	if set, err := rec.Set(); err == nil && siblings.AllExpired(set, now) {
		now = time.UnixMilli(siblings.LastDeadline(siblings.Alive(set, time.UnixMilli(1))) - 1)
	}
	return db.opts.Conflicts.item(key, rec, func() time.Time { return now })
}

// mustSettleExpiry reports whether a value of rec has expired too recently for a read to answer with its item.
func (db *DB) mustSettleExpiry(level Consistency, it *Item, rec *replica.Record) bool {
	if it.found {
		return db.coord.HasJustThinnedOut(it.Key, coord.Level(level), rec)
	}
	return db.coord.HasJustExpired(it.Key, coord.Level(level), *rec)
}

// maxRereads ends a read of a key whose siblings keep expiring. Its last answer is what the key held when that attempt began,
// but for causal writes that have come since, and those take effect at no single moment anyway.
const maxRereads = 4

// settleExpiry gives the item with which such a read answers instead. If the last value has expired, it has that deleted,
// so that no later read finds it. If one of several has, it reads again.
func (db *DB) settleExpiry(ctx context.Context, level Consistency, it Item, got coord.Found) (_ Item, err error) {
	key := it.Key
	for attempt := 1; ; attempt++ {
		began, readAt := db.cluster.Time(), level
		if it.found {
			got, err = db.coord.ReadAgain(ctx, key, coord.Level(level), got)
		} else {
			got, err = db.coord.DeleteExpired(ctx, key, got)
			readAt = Strong
		}
		if err != nil {
			return Item{Key: key}, db.outward(err)
		}
		it, err = db.itemAt(readAt, key, got.Record, func() time.Time { return began })
		if err != nil {
			return it, err
		}
		set, _ := got.Set() // itemAt has decoded it.
		mustRead := it.found && attempt < maxRereads && siblings.ThinsOut(set, began, db.cluster.Time())
		mustDelete := !it.found && db.coord.HasJustExpired(key, coord.Level(readAt), got.Record)
		if !mustRead && !mustDelete {
			return it, nil
		}
	}
}
