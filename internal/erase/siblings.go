package erase

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// maxCleanAttempts limits the writes with which one key is cleaned.
	maxCleanAttempts = 8
	// scanStepBytes is how much the scan reads between chances to pause.
	scanStepBytes = 16 << 10
)

// removeDeadSiblings finds the local records that hold dead data beside live data, and replaces them at all owners.
func (j *memberJob) removeDeadSiblings(cutoff uint64) error {
	s := j.eraser.store
	// Values written from now on build on synchronized replicas, so they contain nothing that must be erased.
	writtenBy, err := j.issueTimestamp(0)
	if err != nil {
		return err
	}
	finder := deadSiblingFinder{cutoff: cutoff, maxWriteTimestamp: writtenBy, expiredAt: j.expiryCutoff(cutoff)}
	pacer := run.NewPacer(func(worked time.Duration) time.Duration { return s.Throttle.PauseAfter(pace.Routine, worked) })
	place := s.Place()
	unpacedBytes := 0
	// Each partition gets its own scan, because a scan keeps obsolete tables on disk.
	for p := range place.Owned.All() {
		for r, err := range s.Engine().Scan(place.Tokens(p)) {
			if err != nil {
				return errs.FromEngine(err)
			}
			needsCleaning := r.Kind == lsm.Causal && finder.buildCleanupWrite(store.ToReplicaRecord(r)) != nil
			if needsCleaning {
				if err := j.removeDeadSiblingsOfKey(string(r.Key), finder); err != nil {
					return err
				}
			}
			unpacedBytes += len(r.Key) + len(r.Value)
			if unpacedBytes < scanStepBytes && !needsCleaning {
				continue
			}
			unpacedBytes = 0
			pacer.MaybePause()
			j.setProgress(float64(r.Token)/(1<<64), "")
			if err := run.ContextErr(j.ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeDeadSiblingsOfKey writes a key until its local record holds no dead data.
func (j *memberJob) removeDeadSiblingsOfKey(key string, finder deadSiblingFinder) error {
	e := j.eraser
	var writeErr error
	for attempt := 0; ; attempt++ {
		if attempt > 1 {
			if err := j.sleepBeforeRecheck(); err != nil {
				return err
			}
		}
		local, err := e.store.Read([]byte(key))
		if err != nil {
			return err
		}
		w := finder.buildCleanupWrite(local.Record)
		if w == nil {
			return nil
		}
		if attempt == maxCleanAttempts {
			return cleanupFailedError(e.store.Place().Partition([]byte(key)), writeErr)
		}
		w.Key = key
		w.Level = coord.All
		// The next read shows whether the write has worked here, and the other owners check their own records.
		switch {
		case w.Mutation == nil:
			_, writeErr = e.coord.Put(j.ctx, w)
		case e.store.Place().Strong():
			w.SkipOtherValues = true // A put may have replaced the set or map since the read.
			_, writeErr = e.coord.Mutate(j.ctx, *w)
		default:
			// Without Paxos, the write could undo a concurrent delete.
			return wording.Errorf("the cluster's data format is too old; run {Upgrade|'kvctl upgrade'}, and compact again")
		}
	}
}

// cleanupFailedError says why a key could not be cleaned. It includes only the class of writeErr, whose text names the key.
func cleanupFailedError(partition int, writeErr error) error {
	causes := []error{writeErr}
	if failure, ok := writeErr.(*coord.Failure); ok {
		for _, r := range failure.Replicas {
			causes = append(causes, r.Err)
		}
	}
	text := fmt.Sprintf("a key in partition %d has dead siblings, and cannot be written to all of its owners", partition)
	for _, class := range []error{errs.NoSpace, errs.ReadOnly, errs.ClockSkew, errs.Overloaded, errs.TooManySiblings} {
		if errors.Is(errors.Join(causes...), class) {
			return fmt.Errorf("%w: %s", class, text)
		}
	}
	return errors.New(text)
}

// A deadSiblingFinder recognizes records that hold data which no read returns and no compaction drops.
type deadSiblingFinder struct {
	cutoff            uint64    // compactions purge records that are wholly dead at this timestamp
	maxWriteTimestamp uint64    // later siblings are ignored
	expiredAt         time.Time // the time at which expiry is evaluated
}

// buildCleanupWrite returns a write that removes the dead data from r and leaves the key's value as it is, even if the
// value changes in the meantime. It returns nil if r needs none.
func (f deadSiblingFinder) buildCleanupWrite(r replica.Record) *coord.Write {
	set, err := r.Set()
	if err != nil || len(set.Siblings) < 2 || r.Gone(f.cutoff) {
		return nil
	}
	alive := siblings.LiveValues(set, f.expiredAt)
	merged, _ := siblings.MergeCRDTs(alive) // The state has no kind if the values are no CRDTs.
	if !slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return f.holdsDeadData(s, alive, merged) }) {
		return nil
	}
	switch {
	case merged.Kind() == crdt.MapKind:
		// Adding no element to a field stores the merged map, and does not create the field.
		return &coord.Write{Op: coord.OpUpdate, Mutation: &crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Kind: crdt.SetKind}}}
	case merged.Kind() == crdt.SetKind, len(alive) == 0 && siblings.HasMergedSiblings(set):
		return &coord.Write{Op: coord.OpUpdate, Mutation: &crdt.Mutation{Kind: crdt.SetKind}}
	}
	// A causal delete that has seen no version deletes nothing. Like every causal write, it drops expired siblings.
	return &coord.Write{Op: coord.OpDelete, Causal: true, Options: coord.Options{Replaces: true}}
}

// holdsDeadData reports whether s is hidden from readers, or has elements or fields that another sibling has removed.
// alive lists the record's live values, and merged is their merged state.
func (f deadSiblingFinder) holdsDeadData(s vclock.Sibling, alive []vclock.Sibling, merged crdt.State) bool {
	s = paxos.VisibleSibling(s)
	if s.Tombstone || len(s.Value) == 0 || s.Dot.Stamp > f.maxWriteTimestamp {
		return false
	}
	if siblings.Expired(s, f.expiredAt) {
		return true
	}
	state, err := crdt.Decode(s.Value)
	if err != nil || state.Kind() != merged.Kind() {
		isAlive := slices.ContainsFunc(alive, func(a vclock.Sibling) bool { return a.Dot == s.Dot })
		return !isAlive && s.Dot.Stamp <= f.cutoff
	}
	if state.Kind() == crdt.CounterKind {
		return false // A counter has nothing that can be removed.
	}
	// Merging two states with the same context keeps only the items that both have.
	state = state.See(merged.Context())
	common, err := state.Merge(merged.See(state.Context()))
	return err == nil && !bytes.Equal(common.Append(nil), state.Append(nil))
}

// hasExpiredValue reports whether r holds a value that was written by the cutoff and had expired at the given time.
func hasExpiredValue(r replica.Record, maxWriteTimestamp uint64, at time.Time) bool {
	set, _ := r.Set() // The engine has validated the record.
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool {
		s = paxos.VisibleSibling(s)
		return !s.Tombstone && len(s.Value) > 0 && s.Dot.Stamp <= maxWriteTimestamp && siblings.Expired(s, at)
	})
}
