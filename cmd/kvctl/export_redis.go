package main

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// evictionCheckInterval spaces the checks for evictions during an export, because each takes a round trip.
const evictionCheckInterval = time.Second

// A redisExporter copies keys to Redis in batches.
type redisExporter struct {
	out            *output
	target         *rediscopy.Client
	dryRun         bool
	allowEvictions bool
	// list is nil unless --keys-from is given.
	list *keyList

	// batch holds the entries that are not yet written, and pendingBytes is their size.
	batch        []rediscopy.Entry
	pendingBytes int

	// withHiddenCounters counts the maps in which a register hides a counter, and hiddenExample is the key of one.
	withHiddenCounters int
	hiddenExample      string

	exported, refused, locks, withSiblings int
	refusals                               refusalReport
}

// run copies the items and prints the result.
func (e *redisExporter) run(ctx context.Context, items iter.Seq2[kvstore.Item, error]) error {
	printNotes(e.out, append(e.target.CheckTarget(ctx), copyCaveat))
	err := e.copyItems(ctx, items)
	e.refusals.printSummaries(e.out)
	if e.list != nil && err == nil {
		e.list.noteMissingKeys(e.out, "kvstore", e.exported+e.refused+e.locks)
	}
	if e.locks > 0 {
		e.out.notef("%d keys of locks are left out, because their holders cannot renew or release them in Redis", e.locks)
	}
	if e.withHiddenCounters > 0 {
		e.out.notef("%d maps, such as %s, have a counter and a register of the same name; Redis gets only the register, which HGETALL shows",
			e.withHiddenCounters, kvstore.QuoteKey(e.hiddenExample))
	}
	if e.withSiblings > 0 {
		e.out.notef("%d keys have concurrent values (siblings); Redis gets only the value that 'kvctl get' prints", e.withSiblings)
	}
	switch {
	case err != nil:
		err = fmt.Errorf("the export is incomplete, and is safe to run again: %w", err)
	case e.refused > 0 && e.dryRun:
		err = exitf(exitRefused, "the keys named above would be refused; nothing was stored")
	case e.refused > 0:
		err = exitf(exitRefused, "the keys named above were refused; all others were copied")
	}
	return cmp.Or(err, e.out.printResult(jsonObject{"exported": e.exported, "refused": e.refused}, e.summary()))
}

// runForListedKeys is like run, for the keys in the named file that begin with prefix.
func (e *redisExporter) runForListedKeys(ctx context.Context, r *remote, level kvstore.Consistency, name, prefix string) error {
	list, err := openKeyList(ctx, name, prefix)
	if err != nil {
		return err
	}
	defer list.Close()
	e.list = list
	return e.run(ctx, list.items(ctx, r, e.out, level, e.refuse))
}

func (e *redisExporter) summary() string {
	if e.dryRun {
		return fmt.Sprintf("%d would be exported, %d refused", e.exported, e.refused)
	}
	return fmt.Sprintf("%d exported, %d refused", e.exported, e.refused)
}

// copyItems copies all items. If the scan reports data loss, it copies the remaining keys before it fails.
func (e *redisExporter) copyItems(ctx context.Context, items iter.Seq2[kvstore.Item, error]) (failed error) {
	checkedAt := time.Now()
	for it, err := range items {
		if err != nil {
			failed = err
			continue
		}
		e.add(it)
		if len(e.batch) < batchRecords && e.pendingBytes < batchBytes {
			continue
		}
		if err := e.flush(ctx); err != nil {
			return err
		}
		if time.Since(checkedAt) < evictionCheckInterval {
			continue
		}
		if err := e.checkEvictions(ctx); err != nil {
			return err
		}
		checkedAt = time.Now()
	}
	if err := e.flush(ctx); err != nil {
		return cmp.Or(failed, err)
	}
	return cmp.Or(failed, e.checkEvictions(ctx))
}

func (e *redisExporter) checkEvictions(ctx context.Context) error {
	if e.dryRun || e.allowEvictions {
		return nil
	}
	if err := e.target.CheckEvictions(ctx); err != nil {
		return fmt.Errorf("%w; --allow-evictions continues even though Redis may drop keys", err)
	}
	return nil
}

func (e *redisExporter) add(it kvstore.Item) {
	if rediscopy.IsLock(it) {
		e.locks++
		return
	}
	entry, err := rediscopy.NewEntry(it)
	if err != nil {
		e.refuse(&records.Refusal{Key: it.Key, Reason: err.Error()})
		return
	}
	if entry.HidesCounters {
		e.withHiddenCounters++
		e.hiddenExample = it.Key
	}
	if unmergedSiblings(it) != nil {
		e.withSiblings++
	}
	e.batch = append(e.batch, entry)
	e.pendingBytes += len(it.Key) + len(it.Value)
}

func (e *redisExporter) flush(ctx context.Context) (err error) {
	var refused []*records.Refusal
	if !e.dryRun {
		refused, err = e.target.Write(ctx, e.batch)
		if err != nil {
			return err
		}
	}
	for _, r := range refused {
		e.refuse(r)
	}
	e.exported += len(e.batch) - len(refused)
	e.batch = nil
	e.pendingBytes = 0
	e.out.printProgress("%s so far", e.summary())
	return nil
}

func (e *redisExporter) refuse(r *records.Refusal) {
	e.refused++
	e.refusals.add(e.out, r)
	e.out.printProgress("%s so far", e.summary())
}
