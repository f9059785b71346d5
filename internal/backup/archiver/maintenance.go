package archiver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/ring"
)

const (
	// An audit reads the new heads of all owners, so the pause between two is one of these times the number of owners.
	busyAudit, idleAudit = 15 * time.Second, 8 * time.Hour
	// A node whose tails do not count, or that waits for a member's, pauses for a quarter of the time that this has
	// lasted, within these bounds.
	soonestLook, latestLook = 250 * time.Millisecond, time.Minute
	// A node counts as busy for so long after a write, by when the horizon has passed that.
	busyFor = 2 * time.Minute
)

// errInterrupted ends routine work when an audit is more urgent.
var errInterrupted = errors.New("kvstore: interrupted")

// An auditScope is what the result of an audit holds for.
type auditScope struct{ stream, placement uint64 }

// maintenance does all but tails. Its fields are owned by loop, and after that by Close.
type maintenance struct {
	archiver *Archiver
	wake     run.Signal
	// auditWanted says that an audit is due, since an upload has failed or another member has made a base. Anybody may set it.
	auditWanted atomic.Bool

	catalog *archive.Catalog
	pruner  archive.Pruner

	audited        auditScope
	auditedAt      time.Time
	uncountedSince time.Time // since when some tails of this node do not count, or zero
	wroteAt        time.Time
	unfinished     bool              // the last audit has left work
	patched        ring.Set          // the partitions of which it has made a patch within the scope of that audit
	own            []*archive.Upload // the tails of that stream

	bridges bridges
	uploads pace.Allowance // for the size of bases and patches

	madeBase bool      // since the last audit that has left nothing to do
	toNotify []uint64  // the members that may not know yet that their tails do not count for it
	remindAt time.Time // or zero

	polledAt       time.Time
	sourceCompared bool
	toldFlaw       string // the last harmless one that the log has got
}

func (a *Archiver) auditScope() auditScope {
	return auditScope{a.lastTail().Stream, a.collector.placement()}
}

func (u *maintenance) loop() {
	ctx := u.archiver.life.Context()
	for next := run.Forever; ; next = u.nextAudit() {
		wakeAt := next
		if !u.remindAt.IsZero() && u.remindAt.Before(next) {
			wakeAt = u.remindAt
		}
		_, _ = run.Wait(ctx, wakeAt, u.wake)
		if u.archiver.life.Stopped() {
			return
		}
		wanted := u.auditWanted.Swap(false)
		isDue := wanted || u.archiver.auditScope() != u.audited || !run.Now().Before(next)
		if !isDue {
			isDue = u.poll(ctx)
		}
		if isDue {
			u.maintain(ctx)
		} else if !u.remindAt.IsZero() && !run.Now().Before(u.remindAt) {
			u.remind(ctx, u.archiver.cluster.View(), run.Since(u.auditedAt))
		}
		u.takeFresh()
		if archive.NextFold(u.own, false, u.archiver.Keep) != nil {
			var err error
			u.own, err = u.fold(ctx, u.own, false)
			u.noteCleaning(ctx, err)
		}
	}
}

// poll lists the bucket after the heartbeat of an idle node, whose audits are hours apart. It reports
// whether another cluster has written there, or an upload has gone that no other node may have folded.
func (u *maintenance) poll(ctx context.Context) (changed bool) {
	last := u.archiver.lastTail()
	if !last.Idle || min(run.Since(u.auditedAt), run.Since(u.polledAt)) < archive.Heartbeat/2 {
		return false
	}
	u.polledAt = run.Now()
	listing, err := u.archiver.Remote.ListUpTo(ctx, last.Name)
	if err != nil {
		return false // the next heartbeat shows whether the bucket is in trouble
	}
	foreign := listing.Newest(func(n archive.Name) bool { return n.Cluster != last.Cluster && !u.catalog.Has(n) })
	gone := u.catalog.Newest(func(n archive.Name) bool {
		return n.Cluster == last.Cluster && n.Kind != archive.Tail && !listing.Has(n)
	})
	return foreign.Cluster != "" || gone.Cluster != "" || slices.ContainsFunc(u.own, func(t *archive.Upload) bool { return !listing.Has(t.Name) })
}

func (u *maintenance) nextAudit() time.Time {
	owners := time.Duration(u.archiver.store.Place().Voters())
	pause := idleAudit * owners
	switch {
	case u.unfinished:
		pause = 0
	case !u.uncountedSince.IsZero():
		pause = backOff(u.auditedAt.Sub(u.uncountedSince))
	case u.auditedAt.Sub(u.wroteAt) < busyFor:
		pause = busyAudit * owners
	}
	return u.auditedAt.Add(min(pause, max(archive.Grace(u.archiver.Keep), time.Second)) + u.archiver.store.Self.Jitter())
}

// backOff is the pause before another look at something that has been amiss for so long.
func backOff(lasted time.Duration) time.Duration { return min(max(lasted/4, soonestLook), latestLook) }

// maintain audits the archive and does a bounded part of what it needs.
func (u *maintenance) maintain(ctx context.Context) {
	defer func() { u.auditedAt = run.Now() }()
	v := u.archiver.cluster.View()
	reports := u.archiver.ask(ctx, v, u.archiver.collector.now())
	s, err := u.audit(ctx, v, reports)
	if err == nil {
		err = u.backfill(ctx, s)
	}
	u.archiver.note(backfilling, err)
	if err != nil {
		u.uncountedSince = cmp.Or(u.uncountedSince, run.Now())
		return
	}
	if u.unfinished || !u.uncountedSince.IsZero() {
		return
	}
	if u.madeBase {
		_, u.toNotify = s.countingStreams()
		u.madeBase = false
	}
	u.remind(ctx, v, 0)
	if s.isPruner() {
		u.noteCleaning(ctx, u.clean(ctx, v, s.history))
	}
}

// remind asks the members for what this node's last audit needs of them: idle ones have yet to upload a tail for its time, and
// those whose tails a new base has left out have to audit. Neither would do so for a long time by itself, so
// a member that is out of reach is asked again. waited is how long that has gone on.
func (u *maintenance) remind(ctx context.Context, v *cluster.View, waited time.Duration) {
	since := u.archiver.auditResult().since
	isOwed := false
	var unheard []uint64
	for i, r := range u.archiver.ask(ctx, v, since, u.toNotify...) {
		isOwed = isOwed || (v.HoldsData(i) && r.Through < since)
		if uid := v.Nodes[i].UID; r.Through == 0 && slices.Contains(u.toNotify, uid) {
			unheard = append(unheard, uid)
		}
	}
	u.toNotify = unheard
	u.remindAt = time.Time{}
	if isOwed {
		u.remindAt = run.Now().Add(backOff(waited) + u.archiver.store.Self.Jitter())
	}
}

// noteCleaning has the next audit make up for an object that a fold or pruning has found flawed.
func (u *maintenance) noteCleaning(ctx context.Context, err error) {
	if flaw, ok := errors.AsType[*archive.Flaw](err); ok {
		var without *archive.Catalog
		without, err = u.catalog.Without(ctx, flaw)
		u.catalog = cmp.Or(without, u.catalog)
		u.own = nil
		u.unfinished = err == nil
	}
	u.archiver.note(cleaning, err)
}

// clean prunes the archive, and folds the tails of streams that have ended, also those of earlier clusters.
func (u *maintenance) clean(ctx context.Context, v *cluster.View, h *archive.History) error {
	u.pruner.Rest = u.rest(ctx, pace.Routine)
	if err := u.pruner.Prune(ctx, u.catalog, h.Cluster, u.archiver.auditResult().at); err != nil {
		return err
	}
	ended := map[uint64][]*archive.Upload{}
	for _, t := range h.Tails {
		if v.Node(t.UID) == nil || h.LastTail(t.UID).Stream != t.Stream {
			ended[t.Stream] = append(ended[t.Stream], t)
		}
	}
	if all := u.catalog.Histories; all[len(all)-1] == h && u.catalog.Forked() == nil {
		for _, earlier := range all[:len(all)-1] {
			for _, t := range earlier.Tails {
				ended[t.Stream] = append(ended[t.Stream], t)
			}
		}
	}
	for _, stream := range slices.Sorted(maps.Keys(ended)) {
		left := slices.DeleteFunc(ended[stream], func(t *archive.Upload) bool { return u.pruner.Deleted(t.Name) })
		if _, err := u.fold(ctx, left, true); err != nil {
			return err
		}
	}
	return nil
}

// takeFresh adds the tails since the last audit to own.
func (u *maintenance) takeFresh() {
	u.archiver.mu.Lock()
	defer u.archiver.mu.Unlock()
	for _, t := range u.archiver.mu.fresh {
		if t.Stream == u.audited.stream && (len(u.own) == 0 || t.From >= u.own[len(u.own)-1].Through) {
			u.own = append(u.own, t)
		}
		if t.Bytes > 0 {
			u.wroteAt = run.Now()
		}
	}
	u.archiver.mu.fresh = nil
}

// fold makes fewer of the tails of one stream, and gives those.
func (u *maintenance) fold(ctx context.Context, tails []*archive.Upload, ended bool) ([]*archive.Upload, error) {
	for {
		some := archive.NextFold(tails, ended, u.archiver.Keep)
		if some == nil {
			return tails, nil
		}
		folded, err := u.archiver.Remote.Fold(ctx, some, u.archiver.draw(), u.rest(ctx, pace.Routine))
		if err != nil {
			return tails, err
		}
		for i := 0; i < len(some) && err == nil; i++ {
			err = u.archiver.Remote.Delete(ctx, some[i])
		}
		first := slices.Index(tails, some[0])
		tails = slices.Replace(tails, first, first+len(some), folded)
		if err != nil || (!ended && !u.unfinished && run.Now().After(u.nextAudit())) {
			return tails, err
		}
	}
}

// rest is a pacer that also ends the job when an audit is more urgent, and hurries it while tails wait to be folded.
func (u *maintenance) rest(ctx context.Context, job pace.Job) func() error {
	pause := u.archiver.pacer(ctx)
	return func() error {
		if u.archiver.auditScope() != u.audited {
			return errInterrupted
		}
		u.archiver.mu.Lock()
		waiting := len(u.archiver.mu.fresh)
		u.archiver.mu.Unlock()
		if waiting > archive.FoldTails {
			return pause(pace.Archive)
		}
		return pause(job)
	}
}
