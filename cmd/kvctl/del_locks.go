package main

import (
	"context"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// lockCheckBatchSize is the number of values that a lockFinder reads at once. It is small because they may be large.
const lockCheckBatchSize = 64

// A lockFinder finds the held locks among the keys of a bulk delete, whose scan returns no values.
type lockFinder struct {
	kv         kvstore.KV
	level      kvstore.Consistency
	candidates []string
	locks      rediscopy.Tally
}

// add notes the item if it may be a lock, which always expires and comes from a strong write.
func (f *lockFinder) add(it kvstore.Item) {
	if !it.Expires.IsZero() && it.Version.Clock().Max().Strong() {
		f.candidates = append(f.candidates, strings.Clone(it.Key))
	}
}

func (f *lockFinder) readCandidates(ctx context.Context) {
	for keys := range slices.Chunk(f.candidates, lockCheckBatchSize) {
		// A failed read costs only the warning, and must not stop the delete.
		items, _ := f.kv.GetMany(ctx, keys, f.level)
		for _, it := range items {
			if rediscopy.IsLock(it) {
				f.locks.Add(it.Key)
			}
		}
	}
	f.candidates = nil
}

func (f *lockFinder) warn(out *output) {
	if f.locks.Count > 0 {
		out.notef("warning: this includes %s of held locks, such as %s; a deleted lock can be taken while its holder still works",
			countOf(f.locks.Count, "key"), strings.Join(quoteExampleKeys(f.locks.Examples), ", "))
	}
}
