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

// settleExpiry gives the item with which such a read answers instead.
func (db *DB) settleExpiry(ctx context.Context, level Consistency, it Item, read coord.Found) (Item, error) {
	key := it.Key
	if !it.found {
		return db.deleteExpired(ctx, key, read)
	}
	// The second read judges expiry by its start, so it needs no third if another sibling expires meanwhile.
	began := db.cluster.Time()
	got, err := db.coord.ReadAgain(ctx, key, coord.Level(level), read)
	if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	it, err = db.itemAt(level, key, got.Record, func() time.Time { return began })
	if err == nil && !it.found && db.mustSettleExpiry(level, &it, &got.Record) {
		return db.deleteExpired(ctx, key, got)
	}
	return it, err
}

// deleteExpired gives the item of a key whose last value has just expired, once no later read can find that value.
func (db *DB) deleteExpired(ctx context.Context, key string, read coord.Found) (Item, error) {
	got, err := db.coord.DeleteExpired(ctx, key, read)
	if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	return db.itemAt(Strong, key, got.Record, db.cluster.Time)
}
