package kvstore

import (
	"cmp"
	"context"
	"iter"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/replica"
)

// Limits of the calls for several keys.
const (
	// MaxBatch bounds the keys of one GetMany and the operations of one Batch: 4,096.
	MaxBatch = replica.ManyKeys
	// MaxBatchBytes bounds the keys and values of one Batch together: 8 MiB.
	MaxBatchBytes = replica.ManyBytes
)

// GetMany reads several keys at the level in opts, else Options.Read, with one
// message to each owner that is asked. Items come in the order of keys; of a key
// without a value the item is not Found, which is no error.
//
// Keys that could not be read are named by a *BatchError; the items of the others
// are good all the same.
func (db *DB) GetMany(ctx context.Context, keys []string, opts ...GetOption) ([]Item, error) {
	return db.getMany(ctx, keys, levelFromOptions(opts, Default), coord.Apart, newItems)
}

var (
	itemSlices  run.SlicePool[Item]
	foundSlices run.SlicePool[coord.Found]
	writeSlices run.SlicePool[coord.Write]
)

// getMany is GetMany whose items lie in a slice from alloc.
func (db *DB) getMany(ctx context.Context, keys []string, level Consistency, packing coord.Packing, alloc func(n int) []Item) ([]Item, error) {
	if len(keys) > MaxBatch {
		return nil, errs.Invalidf("%d keys; read at most %d at a time", len(keys), MaxBatch)
	}
	if err := db.beginCall(ctx); err != nil {
		return nil, err
	}
	defer db.life.Calls.Leave()
	level = cmp.Or(level, db.opts.Read)
	if level == Strong {
		if err := db.enableStrongCalls(ctx); err != nil {
			return nil, err
		}
	}
	defer db.startStopwatch(callGetMany, level).stop()
	items := alloc(len(keys))
	failed := make([]error, len(keys))
	for i, key := range keys {
		items[i].Key, failed[i] = key, db.checkKey(key)
	}
	began := run.Now()
	got := foundSlices.Get(len(keys))
	defer foundSlices.Put(got)
	db.coord.GetMany(ctx, keys, coord.Level(level), packing, got, failed)
	var expired []int
	for i, key := range keys {
		if failed[i] == nil {
			items[i], failed[i] = db.itemAtLevel(level, key, got[i].Record, db.cluster.Time)
		}
		if failed[i] == nil && db.needsExpiryCheck(level, &items[i], &got[i].Record) {
			expired = append(expired, i)
		}
	}
	if len(expired) > 0 {
		db.resolveExpiries(ctx, &expiringReads{level, keys, got, items, failed}, expired, began.Add(db.life.MaxRequest))
	}
	return items, db.batchError(keys, failed, true)
}

// A Batch collects writes for Apply. The zero Batch is ready. It is not for
// concurrent use.
type Batch struct {
	ops   []batchOp
	bytes int
}

// A batchOp is one Put or Delete of a batch.
type batchOp struct {
	op, key string
	value   []byte
	put     []PutOption
	delete  []DeleteOption
}

// Put adds a Put. value is copied.
func (b *Batch) Put(key string, value []byte, opts ...PutOption) {
	b.add(batchOp{op: coord.OpPut, key: key, value: append([]byte{}, value...), put: opts})
}

// Delete adds a Delete.
func (b *Batch) Delete(key string, opts ...DeleteOption) {
	b.add(batchOp{op: coord.OpDelete, key: key, delete: opts})
}

func (b *Batch) add(o batchOp) {
	b.ops = append(b.ops, o)
	b.bytes += len(o.key) + len(o.value)
}

// Len is the number of operations.
func (b *Batch) Len() int { return len(b.ops) }

// All gives the key and value of each operation, a nil value for a Delete. Neither
// may be modified.
func (b *Batch) All() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for i := range b.ops {
			if !yield(b.ops[i].key, b.ops[i].value) {
				return
			}
		}
	}
}

// Reset empties the batch and keeps its memory.
func (b *Batch) Reset() {
	clear(b.ops)
	b.ops = b.ops[:0]
	b.bytes = 0
}

// Apply carries out the writes of b, at the level in opts, else Options.Write,
// unless one has its own. Plain ones go to each owner in one message, and into its
// log as one group; those to one key take effect in their order, so that of plain
// ones the last wins. It is not atomic: each write succeeds or fails by itself. A
// *BatchError names those that failed.
//
// A batch has at most MaxBatch operations and MaxBatchBytes bytes; a larger one is
// ErrInvalid, and nothing of it is done.
func (db *DB) Apply(ctx context.Context, b *Batch, opts ...BatchOption) error {
	if b == nil {
		return errs.Invalidf("nil batch")
	}
	if len(b.ops) > MaxBatch || b.bytes > MaxBatchBytes {
		return errs.Invalidf("a batch of %d operations with %d bytes; at most %d with %d bytes", len(b.ops), b.bytes, MaxBatch, MaxBatchBytes)
	}
	if err := db.beginCall(ctx); err != nil {
		return err
	}
	defer db.life.Calls.Leave()
	level, err := nonStrongLevel("batches", levelFromOptions(opts, Default), db.opts.Write)
	if err != nil {
		return err
	}
	defer db.startStopwatch(callApply, level).stop()
	keys := make([]string, b.Len())
	writes := writeSlices.Get(b.Len())
	failed := make([]error, b.Len())
	defer writeSlices.Put(writes)
	for i := range b.ops {
		o := &b.ops[i]
		w := &writes[i]
		keys[i], w.Op, w.Key, w.Value = o.key, o.op, o.key, o.value
		failed[i] = cmp.Or(db.checkKey(o.key), applyOptions(w, o.put), applyOptions(w, o.delete), db.prepareWrite(w, level))
		if failed[i] == nil && (w.Level == coord.Strong || w.KeepTTL) {
			failed[i] = errs.Invalidf("a batch takes no conditions, no KeepTTL and no level strong; make such a write by itself")
		}
	}
	db.coord.PutMany(ctx, writes, failed)
	return db.batchError(keys, failed, false)
}
