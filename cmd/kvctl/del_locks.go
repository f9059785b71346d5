package main

import (
	"context"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// A lockFinder first reads few values at once, because they may be large. Its batches then grow to save round trips.
const (
	minLockCheckBatch = 64
	maxLockCheckBatch = 512
)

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
	for len(f.candidates) > 0 && f.readKeys < maxLockCheckKeys && f.readBytes < maxLockCheckBytes {
		size := min(max(f.readKeys, minLockCheckBatch), maxLockCheckBatch, maxLockCheckKeys-f.readKeys, len(f.candidates))
		keys := f.candidates[:size]
		f.candidates = f.candidates[size:]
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
	f.unchecked += len(f.candidates)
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
