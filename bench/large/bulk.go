package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// This file writes keys straight into the tables of a closed node, for a fraction of the cost of puts.

// bucketBits is the number of leading token bits by which keys are split into buckets. The buckets are sorted one
// at a time.
const bucketBits = 12

// bulkActor is the author of the records that no node has written.
const bulkActor = 1 << 40

// bulkFill closes the node and ingests the missing keys below r.bulk into its tables.
func (r *run) bulkFill(ctx context.Context, p progress, n *node) (progress, error) {
	to := min(r.bulk, r.keys)
	if int64(to) > math.MaxUint32 {
		return p, fmt.Errorf("-bulk is at most %d", uint32(math.MaxUint32))
	}
	if err := n.do(command{Op: "close"}); err != nil {
		return p, err
	}
	began := time.Now()
	written := vclock.NewStamp(time.Now().Add(-time.Hour))
	before := meter.Self.CPU()
	tree, err := lsm.Open(filepath.Join(n.dir, "data"), &lsm.Options{Horizon: func(uint64) vclock.Dot { return vclock.Dot{} }})
	if err != nil {
		return p, err
	}
	err = tree.Ingest(sortedRecords(ctx, p.Keys, to, compressibleValues(r.value), written))
	if err := errors.Join(err, tree.Close(), ctx.Err()); err != nil {
		return p, err
	}
	after := meter.Self.CPU()
	r.printRow("bulk", time.Since(began), after-before, "%d keys, written straight into tables", to-p.Keys)
	p.Bulk += to - p.Keys
	p.Keys = to
	return p, r.saveProgress(p)
}

// sortedRecords returns the records of the keys numbered [from, to) in table order. It uses 4 bytes of memory per
// key. The records' timestamps are just below written.
func sortedRecords(ctx context.Context, from, to int, values valueFunc, written uint64) iter.Seq[lsm.Record] {
	type entry struct {
		token  uint64
		number int
	}
	return func(yield func(lsm.Record) bool) {
		var buckets [1 << bucketBits][]uint32
		for b := range buckets {
			buckets[b] = make([]uint32, 0, (to-from)>>bucketBits*33/32)
		}
		name := make([]byte, keyBytes)
		for i := from; i < to; i++ {
			b := lsm.Token(formatKey(i, name)) >> (64 - bucketBits)
			buckets[b] = append(buckets[b], uint32(i))
		}
		var entries []entry
		for b := 0; b < len(buckets) && ctx.Err() == nil; b++ {
			entries = entries[:0]
			for _, i := range buckets[b] {
				entries = append(entries, entry{lsm.Token(formatKey(int(i), name)), int(i)})
			}
			slices.SortFunc(entries, func(x, y entry) int {
				if x.token != y.token {
					return cmp.Compare(x.token, y.token)
				}
				return cmp.Compare(x.number, y.number) // Keys sort in the same order as their numbers.
			})
			for _, e := range entries {
				dot := vclock.Dot{Stamp: written - uint64(e.number), Actor: bulkActor}
				if !yield(lsm.Record{Token: e.token, Key: formatKey(e.number, name), Min: dot, Max: dot, Kind: lsm.Value, Value: values(e.number)}) {
					return
				}
			}
		}
	}
}
