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

// A lockFinder stops reading at either limit. Values such as sessions look like locks until they are read, and reading
// them all would take much longer than deleting them.
const (
	maxLockCheckKeys  = 4096
	maxLockCheckBytes = 16 << 20
)

// A lockFinder finds the held locks among the keys of a bulk delete, whose scan returns no values.
type lockFinder struct {
	kv         kvstore.KV
	level      kvstore.Consistency
	candidates []string
	locks      rediscopy.Tally

	readKeys, readBytes int
	// unchecked counts the candidates that came after a limit was reached.
	unchecked int
}

// add notes the item if it may be a lock, which always expires and comes from a strong write.
func (f *lockFinder) add(it kvstore.Item) {
	if !it.Expires.IsZero() && it.Version.Clock().Max().Strong() {
		f.candidates = append(f.candidates, strings.Clone(it.Key))
	}
}

func (f *lockFinder) readCandidates(ctx context.Context) {
	for keys := range slices.Chunk(f.candidates, lockCheckBatchSize) {
		if f.readKeys >= maxLockCheckKeys || f.readBytes >= maxLockCheckBytes {
			f.unchecked += len(keys)
			continue
		}
		f.readKeys += len(keys)
		// A failed read costs only the warning, and must not stop the delete.
		items, _ := f.kv.GetMany(ctx, keys, f.level)
		for _, it := range items {
			f.readBytes += len(it.Value)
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
	if f.unchecked > 0 {
		out.notef("the search for held locks skipped %s with an expiry, to save time", countOf(f.unchecked, "key"))
	}
}
