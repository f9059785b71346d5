package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
)

// undoConcurrency is how many keys are written concurrently.
const undoConcurrency = 16

// An Action is what Undo does about a key.
type Action string

const (
	// Restored: the key gets its earlier value and expiry.
	Restored Action = "restored"
	// Deleted: the key had no value before, or that would have expired by now.
	Deleted Action = "deleted"
	// Skipped: the key stays as it is.
	Skipped Action = "skipped"
)

// Undone tells of one key that has changed in the window.
type Undone struct {
	Key    string
	Action Action
	// Why says, for people, why it is Skipped.
	Why string
}

// Undo takes back what was written to a kvstore.Group or kvstore.Prefix after since and up to until, while the cluster
// serves. Each key gets a new write on the condition that it has not changed since until. Others are skipped, and so
// are counters, sets, maps and keys with siblings. Keys that have their earlier value are not listed.
//
// It is not atomic. After an error it tells what it has done, and it is safe to repeat. The names of the keys are
// held in memory.
func (a *Archive) Undo(ctx context.Context, kv kvstore.KV, since, until time.Time, keys kvstore.ScanOption) ([]Undone, error) {
	return (&undoOperation{archive: a, kv: kv, since: since, until: until}).run(ctx, keys)
}

// PlanUndo is the dry run of Undo: it reads the same, and writes nothing.
func (a *Archive) PlanUndo(ctx context.Context, kv kvstore.KV, since, until time.Time, keys kvstore.ScanOption) ([]Undone, error) {
	return (&undoOperation{archive: a, kv: kv, since: since, until: until, dryRun: true}).run(ctx, keys)
}

type undoOperation struct {
	archive      *Archive
	kv           kvstore.KV
	since, until time.Time
	dryRun       bool

	deleted map[string]time.Time // the keys that were deleted after until, and when
	pending []*keyChange
	done    []Undone
}

// A keyChange is a key at both ends of the window.
type keyChange struct {
	before, after kvstore.Item
	Undone
	err error
}

func (u *undoOperation) run(ctx context.Context, keys kvstore.ScanOption) ([]Undone, error) {
	call, err := kvstore.CallOf([]kvstore.ScanOption{keys})
	u.until = run.Earlier(u.until, run.Now())
	switch {
	case ctx == nil || u.kv == nil:
		return nil, errs.Invalidf("Undo needs a context and the cluster")
	case err != nil || call.Prefix == "":
		return nil, errs.Invalidf("an undo needs {a Group or a Prefix|--group or a --prefix} that is not empty, so that locks and other data stay as they are")
	case u.since.IsZero() || !u.since.Before(u.until):
		return nil, errs.Invalidf("an undo needs two times; {since|--since} must be in the past, and before {until|--until}")
	}
	before := u.archive.At(u.since)
	after := u.archive.At(u.until)
	reached, err := after.Reached(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := u.checkCluster(ctx, reached)
	if err == nil {
		err = u.findLaterDeletes(ctx, before, cluster, call)
	}
	if err != nil {
		return nil, err
	}
	err = joinScans(before.scanPrefix(ctx, call), after.scanPrefix(ctx, call), func(c *keyChange) error {
		expired := !c.after.Found() && !c.before.Expires.IsZero() && !c.before.Expires.After(u.until)
		if !sameValueAndExpiry(c.before, c.after) && !expired {
			u.pending = append(u.pending, c)
		}
		if len(u.pending) < undoConcurrency {
			return nil
		}
		return u.revertPending(ctx)
	})
	if err == nil {
		err = u.revertPending(ctx)
	}
	return u.done, err
}

// A statusProvider is a KV that is a node or a client.
type statusProvider interface {
	Status(context.Context) (kvstore.Status, error)
}

// checkCluster refuses the archive of another cluster, and one that only looks idle, if kv has a status. It then
// gives the id of the cluster.
func (u *undoOperation) checkCluster(ctx context.Context, reached time.Time) (string, error) {
	node, ok := u.kv.(statusProvider)
	if !ok {
		return "", nil
	}
	s, err := node.Status(ctx)
	if err == nil && u.archive.catalog.Load().History(s.Archive.ClusterID) == nil {
		return "", fmt.Errorf("%w: this is the archive of another cluster than that of %s; name the one that this cluster writes to", kvstore.ErrInvalid, s.NodeID)
	}
	if err == nil && max(reached.UnixMilli(), s.Archive.RestorableUntil.Add(time.Second).UnixMilli()) < u.until.UnixMilli() {
		return "", fmt.Errorf("%w: the archive is behind the cluster, whose status says why; the nearest time that works is %s", kvstore.ErrNotReady, archive.Format(reached.UnixMilli()))
	}
	return s.Archive.ClusterID, err
}

// findLaterDeletes sets deleted. The cluster cannot tell, since it soon forgets a deleted key.
func (u *undoOperation) findLaterDeletes(ctx context.Context, before *Snapshot, cluster string, call kvstore.Call) error {
	since, err := before.loadView(ctx)
	if err != nil {
		return err
	}
	catalog, err := u.archive.catalog.Load().Refresh(ctx)
	if err != nil {
		return err
	}
	views, err := catalog.Onwards(since, cluster)
	u.deleted = map[string]time.Time{}
	for _, v := range views {
		onwards := u.archive.At(time.Time{})
		onwards.view.Store(v)
		for it, err := range onwards.scanPrefix(ctx, call) {
			if err != nil {
				return err
			}
			if !it.Found() && it.Modified.After(u.until) {
				u.deleted[it.Key] = it.Modified
			}
		}
	}
	return err
}

// joinScans visits each key of two scans once.
func joinScans(before, after iter.Seq2[kvstore.Item, error], visit func(*keyChange) error) error {
	next, stop := iter.Pull2(before)
	defer stop()
	old, err, more := next()
	// pass visits the keys that only the first scan has, up to a key or else to its end.
	visitUnmatched := func(key string) error {
		for ; err == nil && more && (key == "" || precedesInScan(old.Key, []byte(key))); old, err, more = next() {
			if err := visit(&keyChange{before: old, after: kvstore.Item{Key: old.Key}}); err != nil {
				return err
			}
		}
		return err
	}
	for it, failed := range after {
		if failed != nil {
			return failed
		}
		if err := visitUnmatched(it.Key); err != nil {
			return err
		}
		c := &keyChange{after: it}
		if more && old.Key == it.Key {
			c.before = old
			old, err, more = next()
		}
		if err := visit(c); err != nil {
			return err
		}
	}
	return visitUnmatched("")
}

// precedesInScan reports whether a scan gives one key before another.
func precedesInScan(key string, other []byte) bool { return store.CompareKeys([]byte(key), other) < 0 }

// sameValueAndExpiry reports whether two items have one value and expiry. An expiry that a client has set is late by its way.
func sameValueAndExpiry(a, b kvstore.Item) bool {
	if !a.Found() || !b.Found() {
		return a.Found() == b.Found()
	}
	return bytes.Equal(a.Value, b.Value) && a.Expires.Sub(b.Expires).Abs() < time.Second && len(a.Siblings()) == len(b.Siblings())
}

func (u *undoOperation) revertPending(ctx context.Context) (err error) {
	run.Each(undoConcurrency, u.pending, func(c *keyChange) { c.Action, c.Why, c.err = u.revert(ctx, c.before, c.after) })
	for _, c := range u.pending {
		c.Key = c.after.Key
		if c.err != nil {
			err = cmp.Or(err, fmt.Errorf("%w (at the key %s; the undo is safe to repeat)", c.err, kvstore.QuoteKey(c.Key)))
		} else if c.Action != "" {
			u.done = append(u.done, c.Undone)
		}
	}
	u.pending = nil
	return err
}

// revert takes one change back. It gives no action if there is nothing to do.
func (u *undoOperation) revert(ctx context.Context, before, after kvstore.Item) (_ Action, why string, err error) {
	const changedSince = "it has changed since"
	if isMergeable(before) || isMergeable(after) {
		return Skipped, "it is a counter, a set or a map", nil
	}
	now, err := u.kv.Get(ctx, after.Key, kvstore.Quorum)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return "", "", err
	}
	if deleted := u.deleted[after.Key]; deleted.After(now.Modified) {
		now.Modified = deleted
	}
	if hasExpired(before) {
		before = kvstore.Item{}
	}
	var condition kvstore.WriteOption = kvstore.IfAbsent
	unchanged := !after.Found() && !now.Modified.After(u.until)
	if hasExpired(after) { // a call that finds a value expired may delete it, so only an earlier delete is a change
		unchanged = !now.Modified.After(u.until) || !now.Modified.Before(after.Expires)
	}
	if now.Found() {
		condition = kvstore.IfUnchanged(now.Version)
		unchanged = now.Version.Clock().Max() == after.Version.Clock().Max() && len(now.Siblings()) == len(after.Siblings())
	}
	action := Deleted
	if before.Found() {
		action = Restored
	}
	switch {
	case sameValueAndExpiry(before, now):
		return "", "", nil
	case !unchanged:
		return Skipped, changedSince, nil
	case before.Siblings() != nil:
		return Skipped, "it had several values", nil
	case u.dryRun:
		return action, "", nil
	case action == Restored:
		_, err = u.kv.Put(ctx, after.Key, before.Value, condition, kvstore.ExpiresAt(before.Expires))
	default:
		err = u.kv.Delete(ctx, after.Key, condition)
	}
	if conflict, ok := errors.AsType[*kvstore.ConflictError](err); ok && conflict.Refused {
		return Skipped, changedSince, nil
	}
	return action, "", err
}

func hasExpired(it kvstore.Item) bool { return !it.Expires.IsZero() && !it.Expires.After(run.Now()) }

func isMergeable(it kvstore.Item) bool {
	state, err := crdt.Decode(it.Value)
	return err == nil && state.Kind() != 0
}
