package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// Values such as sessions look like locks until they are read, and a node cannot send just their start or their size.
// These limits bound the memory and the round trips that the search for locks adds to a delete.
const (
	lockChecksPerCall = 16
	maxLockCheckKeys  = 4096
	maxLockCheckBytes = 15 << 20
	maxLockCheckTime  = 2 * time.Second
)

// Over a slow link the time soon runs out, so the search reads some values regardless, and spreads them over the batches.
const (
	minLockChecks         = 256
	minLockChecksPerBatch = 64
)

// A lockFinder finds the held locks among the keys of a bulk delete, whose scan returns no values.
type lockFinder struct {
	kv         kvstore.KV
	level      kvstore.Consistency
	retrier    retrier
	candidates []kvstore.Item
	locks      rediscopy.Tally

	readKeys, readBytes int
	readTime            time.Duration
	// assuredKeys is the part of minLockChecks that earlier batches have used.
	assuredKeys int
	// unchecked counts the candidates that came after a limit was reached.
	unchecked int
}

// add notes the item if it may be a lock, which always expires and comes from a strong write.
func (f *lockFinder) add(it kvstore.Item) {
	if !it.Expires.IsZero() && it.Version.Clock().Max().Strong() {
		f.candidates = append(f.candidates, kvstore.Item{Key: strings.Clone(it.Key), Expires: it.Expires})
	}
}

// readCandidates reads the candidates of a batch, and leaves a part of minLockChecks to later batches.
func (f *lockFinder) readCandidates(ctx context.Context) {
	f.readAtLeast(ctx, minLockChecksPerBatch)
}

// readAtLeast reads the candidates of a batch, of which the first n are exempt from the time limit while minLockChecks
// lasts. It begins with those that expire first, because a lock usually has a short TTL.
func (f *lockFinder) readAtLeast(ctx context.Context, n int) {
	slices.SortFunc(f.candidates, func(a, b kvstore.Item) int { return a.Expires.Compare(b.Expires) })
	n = min(n, len(f.candidates), minLockChecks-f.assuredKeys)
	f.assuredKeys += n
	assuredUntil := f.readKeys + n
	for len(f.candidates) > 0 && f.readKeys < maxLockCheckKeys && f.readBytes < maxLockCheckBytes {
		if f.readKeys >= assuredUntil && f.readTime >= maxLockCheckTime {
			break
		}
		keys := make([]string, min(lockChecksPerCall, maxLockCheckKeys-f.readKeys, len(f.candidates)))
		for i := range keys {
			keys[i] = f.candidates[i].Key
		}
		f.candidates = f.candidates[len(keys):]
		f.readKeys += len(keys)
		began := time.Now()
		items := f.read(ctx, keys)
		f.readTime += time.Since(began)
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

// read returns the items that it can read, and retries during an overload. A failed read costs only the warning, and must not
// stop the delete.
func (f *lockFinder) read(ctx context.Context, keys []string) []kvstore.Item {
	for {
		items, err := f.kv.GetMany(ctx, keys, f.level)
		if !errors.Is(err, kvstore.ErrOverloaded) {
			err = nil
		}
		if !f.retrier.waitToRetry(ctx, err) {
			return items
		}
	}
}

func (f *lockFinder) warn(out *output) {
	if f.locks.Count > 0 {
		out.notef("warning: this includes %s of held locks, such as %s; a deleted lock can be acquired while its holder is still running",
			countOf(f.locks.Count, "key"), strings.Join(quoteExampleKeys(f.locks.Examples), ", "))
	}
	if f.unchecked > 0 {
		out.notef("the search for held locks skipped %s with an expiry, to save time", countOf(f.unchecked, "key"))
	}
}
