package archiver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
)

// This file notices that the directory and the archive have gone separate ways: the directory is an older copy, so the
// archive has writes that the cluster may have given up (rule: archive-follows), or the archive has lost the node's objects.

const keyLocalState = "archive/ties"

// A LocalState is what a directory remembers of its archive. It is among the node's own keys, so a copy has that of its moment.
type LocalState struct {
	store *store.Store
	mu    struct {
		sync.Mutex
		savedState
	}
}

type savedState struct {
	// Start is the last one that has archived, and no tail of another start is as late as Since.
	Start uint64
	Since int64
	// Ceiling is that of the clock when that start had ended, or 0 while it lasts.
	Ceiling uint64
	// Closing says that that start has come to its last tail.
	Closing bool
	// Stored says that a tail has arrived, in the archive with this Directory if it has one.
	Stored    bool
	Directory string
	// Missed says that a start without an archive has told of that since.
	Missed bool `json:",omitempty"`
	// IsBackup says that the directory was one, and has not been compared with the archive since.
	IsBackup bool
	// PutBack is a time after all writes that the directory may have lost by being a copy. It is 0 once bases have passed it.
	PutBack int64
}

// OpenLocalState notes what only this start can know. It is for nodes without an archive too, which may get theirs back later.
func OpenLocalState(st *store.Store) *LocalState {
	l := &LocalState{store: st}
	_ = json.Unmarshal(st.Keys.Get(keyLocalState), &l.mu.savedState) // without one the node has never archived
	// Versions up to 0.5.0 have saved the name as the user wrote it.
	l.mu.Directory = filename.Portable(l.mu.Directory)
	l.update(func(r *savedState) {
		r.IsBackup = r.IsBackup || st.Self.FromCopy
		if r.Start != 0 && r.Ceiling == 0 {
			r.Ceiling = max(st.Clock.OldCeiling(), 1)
		}
	})
	return l
}

// MissArchive is for a start without an archive. It reports whether that is the first one since the node has archived.
func (l *LocalState) MissArchive() (first bool) {
	l.update(func(r *savedState) {
		first = r.Stored && !r.Missed
		r.Missed = r.Stored
	})
	return first
}

func (l *LocalState) get() savedState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.savedState
}

// update also saves. A full disk must not stop the archive, so after a failure the change holds for this start only.
func (l *LocalState) update(edit func(*savedState)) {
	l.mu.Lock()
	before := l.mu.savedState
	edit(&l.mu.savedState)
	after := l.mu.savedState
	l.mu.Unlock()
	if after != before {
		text, _ := json.Marshal(after) // it never fails
		_ = l.store.Keys.Set(store.Bytes(keyLocalState, text))
	}
}

// isOlderThan reports whether a tail of this node comes from a later state of the directory than the present one.
func (r savedState) isOlderThan(tail *archive.Upload) bool {
	switch tail.Start {
	case 0: // A tail of version 0.4.0 does not tell which state it comes from.
		return false
	case r.Start:
		return tail.Reached > r.Ceiling || (tail.Closed && !r.Closing)
	}
	return tail.Through >= r.Since
}

var errStaleDirectory = errors.New("kvstore: this node runs on an older copy of its directory, so its uploads count only after new bases; " +
	"these follow within minutes if all owners are up")

// detectStaleDirectory finds out, once in a start, whether the directory was put back. last is the node's newest tail, if it has any.
func (t *tailUploader) detectStaleDirectory(ctx context.Context, last archive.Name) error {
	known := t.archiver.LocalState.get()
	if known.Start == t.archiver.store.Self.Actor {
		return nil
	}
	isOlder := last.Cluster != "" && known.IsBackup
	if last.Cluster != "" && !isOlder {
		tail, err := t.archiver.Remote.Head(ctx, last)
		if _, isDefect := errors.AsType[*archive.Flaw](err); err != nil && !isDefect {
			return err
		}
		isOlder = err == nil && known.isOlderThan(tail)
	}
	if isOlder || known.IsBackup || known.PutBack != 0 {
		if err := t.checkMembershipNotRolledBack(ctx); err != nil {
			return err
		}
	}
	if isOlder {
		if err := t.archiver.store.Hold.Release(); err != nil { // no patch may bridge from the tails that were given up
			return err
		}
		t.previousRun = store.HoldTail{}
		t.archiver.life.Logger.Warn("kvstore: the archive is ahead of this node's directory, which is an older copy; it gets new bases")
	}
	now := max(t.archiver.collector.now(), last.Through+1)
	t.archiver.LocalState.update(func(r *savedState) {
		r.Start = t.archiver.store.Self.Actor
		r.Since = now
		r.Ceiling = 0
		r.Closing = false
		r.IsBackup = false
		if isOlder {
			r.PutBack = now
		}
	})
	return nil
}

// checkMembershipNotRolledBack fails if the whole cluster has gone back behind a change of its members. No base can make up for that,
// since the archive would go on expecting the tails of the later owners.
func (t *tailUploader) checkMembershipNotRolledBack(ctx context.Context) error {
	catalog, err := t.archiver.Remote.Empty().Refresh(ctx)
	if err != nil {
		return err
	}
	epoch := t.archiver.store.Place().Epoch
	if h := catalog.History(archive.ClusterOf(epoch)); h != nil && !h.LeadsTo(epoch) {
		return wording.Errorf("%w: the cluster was put back to before a change of its members, which its archive cannot follow; "+
			"give all members an empty directory or prefix as {Options.Archive|--archive}", errs.Incompatible)
	}
	return nil
}

// warnIfArchiveVanished tells if the archive has nothing of the cluster, although this node has archived before. Another bucket is
// taken for the operator's choice. The same directory is more likely the mount point of a volume that is missing.
func (t *tailUploader) warnIfArchiveVanished(listing *archive.Catalog, cluster string) {
	known := t.archiver.LocalState.get()
	dir := t.archiver.Remote.Directory()
	switch {
	case listing.HasCluster(cluster) || (!known.Stored && t.previousRun.Stream == 0):
	case dir != "" && dir == known.Directory:
		t.archiver.recordStageResult(stageFindEarlierUploads, fmt.Errorf("kvstore: all that was archived to %s has gone, and is written there anew; "+
			"if its volume is not mounted, stop this node, move the new files onto the volume, mount it, and start the node; if it is lost, restart this node", dir))
	default:
		t.archiver.life.Logger.Warn("kvstore: the archive has nothing of what this node has archived before, and begins anew; unless that is meant, check its address and volume")
	}
}

// checkRestoreSource tells if a service that is to come back by itself would look for another archive than this one.
func (m *maintenance) checkRestoreSource(ctx context.Context, last *archive.Upload) {
	if m.archiver.ComesBackFrom == nil || m.sourceCompared {
		return
	}
	_, err := m.archiver.ComesBackFrom.Head(ctx, last.Name)
	if err == nil {
		m.sourceCompared = true
		m.archiver.recordStageResult(stageCheckRestoreSource, nil)
	} else if _, isDefect := errors.AsType[*archive.Flaw](err); isDefect {
		m.archiver.recordStageResult(stageCheckRestoreSource, wording.Errorf("kvstore: {Options.RestoreFrom|--restore-from} cannot read what this node archives, so the cluster would not come back "+
			"after a stop of all instances; give it the same bucket and keys as {Options.Archive|--archive}"))
	}
}
