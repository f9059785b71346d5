//go:build system || invariants

package advicetest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
)

// writeEvery is the pause between the writes of a ledger. Its odd nanoseconds keep them apart from other timers.
const writeEvery = 500*time.Millisecond + 31

// A ledger records the writes that the cluster has acknowledged.
type ledger struct {
	mu      sync.Mutex
	callers []int // the machines that get writes
	entries map[string]entry
	written int
}

// An entry is the last write of a key. Unless the key was deleted, its value equals the key.
type entry struct {
	deleted bool
	at      time.Time
}

// keepWriting writes periodically, ignoring failures, until ctx ends.
func (w *world) keepWriting(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(writeEvery) {
		w.write()
	}
}

// write makes the next write through the next caller.
func (w *world) write() {
	if n, callers := w.ledger.next(); len(callers) > 0 {
		w.writeTo(w.Node(callers[n%len(callers)]), n)
	}
}

// next returns the number of the next write and the machines that may receive it.
func (l *ledger) next() (n int, callers []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written++
	return l.written, l.callers
}

// writeTo puts a new key. Every fourth write deletes an older one instead.
func (w *world) writeTo(node kvstore.KV, n int) {
	l := &w.ledger
	ctx, cancel := context.WithTimeout(w.ctx, writeEvery)
	defer cancel()
	key, deletes := fmt.Sprint("key", n), n%4 == 0
	var err error
	if deletes {
		key = fmt.Sprint("key", n/2-1)
		err = node.Delete(ctx, key)
	} else {
		_, err = node.Put(ctx, key, []byte(key))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[key] = entry{deletes, time.Now()}
	if err != nil { // The write may or may not have been applied.
		delete(l.entries, key)
	}
}

// writeThrough replaces the machines that get writes.
func (w *world) writeThrough(callers ...int) {
	w.ledger.mu.Lock()
	defer w.ledger.mu.Unlock()
	w.ledger.callers = callers
}

// pauseWriting sends no more writes, and waits for the one that is under way.
func (w *world) pauseWriting() {
	w.writeThrough()
	time.Sleep(writeEvery)
}

// spare stops sending writes to machine i, which may come back as part of another cluster.
func (w *world) spare(i int) {
	w.ledger.mu.Lock()
	defer w.ledger.mu.Unlock()
	w.ledger.callers = slices.DeleteFunc(slices.Clone(w.ledger.callers), func(j int) bool { return j == i })
}

// mayLose permits the loss of the writes that were acknowledged between the two times.
func (w *world) mayLose(from, to time.Time) {
	w.ledger.mu.Lock()
	defer w.ledger.mu.Unlock()
	for key, e := range w.ledger.entries {
		if !e.at.Before(from) && !e.at.After(to) {
			delete(w.ledger.entries, key)
		}
	}
}

// audit ends the writing, and compares the ledger with the cluster and with its archive.
func (w *world) audit() {
	w.stopWriting()
	first := w.Running()[0]
	_, err := first.Put(w.ctx, "afterwards", nil)
	w.NoError(err)
	w.holdsLedger(first.DB())
	if a := w.settings[first.Index].Archive; a != nil {
		w.awaitArchive()
		archive, err := backup.Open(w.ctx, a.Bucket, a.Keys)
		w.NoError(err)
		_, err = archive.Check(w.ctx)
		w.NoError(err)
		w.holdsLedger(archive.At(time.Time{}))
	}
}

func (w *world) holdsLedger(kv kvstore.KV) {
	w.T.Helper()
	found := map[string]string{}
	for it, err := range kv.Scan(w.ctx) {
		if err != nil { // An assertion for each item would take longer than the scan.
			w.T.Fatal(err)
		}
		found[it.Key] = string(it.Value)
	}
	w.ledger.mu.Lock()
	defer w.ledger.mu.Unlock()
	for key, e := range w.ledger.entries {
		if e.deleted {
			w.NotContains(found, key, "it was deleted at %v", e.at)
		} else {
			w.Equal(key, found[key], "it was written at %v", e.at)
		}
	}
}
