package archiver

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/ring"
)

const (
	// The tails of other owners may yet make this node's count, so it waits for othersWait and one of their intervals.
	othersWait = 2 * time.Second
	// A store of more than smallBytes waits up to roundWithin for a round before its first base. Behind the
	// horizon one copy is enough.
	smallBytes, roundWithin = 4 << 20, time.Minute
)

// An audit is the archive and the members as this node has found them.
type audit struct {
	*cluster.View
	self    uint64
	history *archive.History
	able    []uint64         // the members that could upload a base, ascending
	gap     *store.HoldPoint // where the tails broke off, if a patch can still bridge that
	shared  bool             // all members that archive do so here
	mixed   bool             // see isMixed
}

// An auditResult is what an audit has found, for Status.
type auditResult struct {
	auditScope
	// countingStreams are those of the members whose tails count for all their partitions, from the time since on.
	// Both are zero unless this node is among them.
	countingStreams []uint64
	since           int64

	at      int64
	covered archive.Spans
}

func (a *Archiver) auditResult() auditResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.auditResult
}

// Counts reports whether the archive has all that it needs of this node, up to its last tail.
func (a *Archiver) Counts() bool {
	known := a.auditResult()
	return known.since != 0 && known.auditScope == a.auditScope()
}

var errVanished = errors.New("kvstore: objects that this node has just written are not in the archive; see that nothing else deletes there")

// audit reads what is new in the archive. The reports are in the order of v.Nodes, and may be missing.
func (u *maintenance) audit(ctx context.Context, v *cluster.View, reports []report) (*audit, error) {
	err := u.archiver.tails.flush(ctx, always)
	last := u.archiver.lastTail()
	now := auditScope{last.Stream, archive.PlacementOf(v.Epoch)}
	if now != u.audited {
		u.audited, u.uncountedSince, u.patched, u.own = now, run.Now(), nil, nil
	}
	u.unfinished = false
	if err != nil {
		return nil, err
	}
	catalog, err := u.catalog.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	u.catalog = catalog
	s := &audit{View: v, self: u.archiver.store.Self.UID, history: catalog.History(last.Cluster), shared: true}
	if s.history == nil || !s.has(last.Stream, last.Through) {
		u.archiver.tails.connected.Store(false) // so that it sends its placement again
		u.conclude(nil, false)
		return nil, errVanished
	}
	u.own = slices.DeleteFunc(slices.Clone(s.history.Tails), func(t *archive.Upload) bool { return t.Stream != last.Stream })
	if held := u.archiver.store.Hold.Point(); held != nil && held.Stream != last.Stream && s.has(held.Stream, held.Through) {
		s.gap = held
	}
	u.archiver.note(auditing, cmp.Or(s.findAble(reports), u.trouble(s.history)))
	u.compareSource(ctx, last)
	s.mixed = s.isMixed(reports, last.Through)
	return s, nil
}

// has reports whether a stream in the archive reaches a time.
func (s *audit) has(stream uint64, through int64) bool {
	return slices.ContainsFunc(s.history.Tails, func(t *archive.Upload) bool { return t.Stream == stream && t.Through >= through })
}

// findAble finds the members that are able, and fails if one writes to another bucket.
func (s *audit) findAble(reports []report) (err error) {
	s.able = []uint64{s.self}
	for i, r := range reports {
		switch n, last := &s.Nodes[i], s.history.LastTail(s.Nodes[i].UID); {
		case n.Local() || r.Through == 0 || !s.HoldsData(i):
		case last == nil || last.Through < r.Through:
			s.shared = false
			err = wording.Errorf("kvstore: what %s has archived cannot be read here; give all members the same {Options.Archive|--archive and key}, on a volume that they share", n.ID)
		case r.Able:
			s.able = append(s.able, n.UID)
		}
	}
	slices.Sort(s.able)
	return err
}

// isMixed reports whether more tails that may have holes are to be expected, each of which would call for new bases again.
func (s *audit) isMixed(reports []report, now int64) bool {
	const lately = 2 * time.Minute // a node that is not idle uploads at least once in a minute
	for i, n := range s.Nodes {
		last := s.history.LastTail(n.UID)
		if last == nil || !last.MayHaveHoles() || !s.HoldsData(i) {
			continue
		}
		answers := i < len(reports) && reports[i].Through != 0
		if answers || last.Through >= now || (!last.Closed && now-last.Through < lately.Milliseconds()) {
			return true
		}
	}
	return false
}

// trouble is what an operator should know of the archive as a whole.
func (u *maintenance) trouble(h *archive.History) error {
	c := u.catalog
	switch newest := c.Histories[len(c.Histories)-1]; {
	case c.Forked() != nil:
		return c.Forked()
	case newest != h:
		return wording.Errorf("kvstore: another cluster, %s, was restored from this archive and writes to it; "+
			"give each cluster that is to go on an archive of its own, also if you stop the other", newest.Cluster)
	}
	for _, f := range slices.Backward(c.Flaws) {
		switch {
		case c.IsHarmless(f):
		case errors.Is(f, errs.Corrupt):
			return wording.Errorf("%w; put back what is missing, and move away what is damaged; if this fault stays, wait until those times are pruned, "+
				"or give all members an empty directory or prefix as {Options.Archive|--archive} and keep the old one", f)
		default:
			return f
		}
	}
	u.tellOfHarmless()
	return nil
}

// tellOfHarmless logs the newest flaw once. It calls for no action, but whatever has deleted the object may go on.
func (u *maintenance) tellOfHarmless() {
	if len(u.catalog.Flaws) == 0 {
		return
	}
	newest := u.catalog.Flaws[len(u.catalog.Flaws)-1]
	if newest.Error() != u.toldFlaw {
		u.toldFlaw = newest.Error()
		u.archiver.life.Logger.Warn("kvstore: the archive does without a missing object; unless you have moved it away, see that nothing else deletes there", "err", newest)
	}
}

// countingStreams gives the streams of the members whose tails count for all that they own, and the UIDs of the other owners.
func (s *audit) countingStreams() (streams, uncounted []uint64) {
	isUncounted := make([]bool, len(s.Nodes))
	for p := range s.Ring.Partitions() {
		counting := s.history.Counting(p)
		for _, i := range s.Ring.Owners(p) {
			isUncounted[i] = isUncounted[i] || !slices.Contains(counting, s.Nodes[i].UID)
		}
	}
	for i, n := range s.Nodes {
		if isUncounted[i] {
			uncounted = append(uncounted, n.UID)
		} else if last := s.history.LastTail(n.UID); last != nil {
			streams = append(streams, last.Stream)
		}
	}
	return streams, uncounted
}

func (s *audit) isPruner() bool { return s.able[0] == s.self && s.Owned.Len() > 0 }

// isChosen reports whether this node is to make the base of partition p, among the able owners that are not excused. Each gets
// a range of tokens, so that a restore finds long runs of one node's blocks.
func (s *audit) isChosen(p int, excused []uint64) bool {
	owners := slices.DeleteFunc(s.Owners(p), func(uid uint64) bool {
		return uid != s.self && (!slices.Contains(s.able, uid) || slices.Contains(excused, uid))
	})
	slices.Sort(owners)
	return owners[p*len(owners)/s.Ring.Partitions()] == s.self
}

// A task is the partitions for which this node has to upload something.
type task struct {
	kind       archive.Kind
	job        pace.Job
	gap, held  *store.HoldPoint // that a patch is to bridge, and the hold at or before that
	partitions ring.Set
}

// backfill makes one upload for the most urgent task, if there is any.
func (u *maintenance) backfill(ctx context.Context, s *audit) error {
	tasks, allCount := u.tasks(s)
	u.conclude(s, allCount && s.shared)
	for _, c := range tasks {
		if c.partitions.Len() == 0 {
			continue
		}
		done, err := u.scan(ctx, s.Place, c)
		if c.kind == archive.Patch {
			u.patched = u.patched.Union(done)
		} else {
			u.madeBase = true
		}
		u.unfinished = err == nil
		return err
	}
	return nil
}

// An action is what this node does about one partition after an audit.
type action uint8

const (
	leaveAlone   action = iota
	raiseHorizon        // no upload is of use before a round has raised the horizon
	bridgeGap
	makePatch
	makeBase
	renewBase
)

// conditions are the facts of one audit that hold for all partitions.
type conditions struct {
	closing bool
	// lastChance says that the node closes and has dropped writes that the others may lack too.
	lastChance bool
	// leavesToOthers says that another owner may yet make the upload, so this node makes none.
	leavesToOthers bool
	// awaitsRound says that the node has so much data that it had better wait for a round than upload all of it.
	awaitsRound bool
	tailsBegan  int64 // when this node's present tails began, in Unix milliseconds
	putBack     int64 // see savedState.PutBack
}

func (u *maintenance) conditions(s *audit) conditions {
	waited := run.Since(cmp.Or(u.uncountedSince, run.Now()))
	c := conditions{closing: u.archiver.life.Stopped()}
	engine := u.archiver.store.Engine().Metrics()
	c.tailsBegan = u.archiver.lastTail().Began
	// A node that closes leaves its bases to the others, unless it has dropped writes that they may lack too.
	// It then begins with a patch, which also counts for a base that another owner stores after this node has closed.
	c.lastChance = c.closing && u.archiver.tails.overflowed.Load() != 0 && !s.Alone()
	if !s.Alone() && !c.lastChance {
		c.leavesToOthers = c.closing || waited < othersWait+u.archiver.Every
		large := int64(engine.TableBytes)+engine.MemtableBytes > smallBytes
		isDown := func(n cluster.Node) bool { return !n.Up() }
		c.awaitsRound = waited < roundWithin && large && !slices.ContainsFunc(s.Nodes, isDown)
	}
	c.putBack = u.archiver.LocalState.get().PutBack
	return c
}

// A partitionState is what the archive has of one partition that this node owns.
type partitionState struct {
	archive.Need
	partition  int
	ownHorizon uint64   // this node's; Need.Horizon is that of the base
	counting   []uint64 // the owners whose tails count
	// leftBehind says that this node has missed a change of owners. No upload of it counts meanwhile.
	leftBehind bool
}

// renew chooses the action for a partition for which this node's tails count. At most it needs a newer base.
func (c *conditions) renew(s *audit, have *partitionState) action {
	makesBase := func() bool { return !c.closing && s.isChosen(have.partition, nil) }
	switch {
	case have.Suspect && !s.mixed && makesBase():
		return makeBase
	case have.Outdated && makesBase():
		return renewBase
	case have.Stale:
		return raiseHorizon
	}
	return leaveAlone
}

// catchUp chooses the action for a partition for which this node's tails do not count. patched says that the
// node has uploaded a patch of it already.
func (c *conditions) catchUp(s *audit, have *partitionState, patched bool) action {
	p := have.partition
	// Only a base whose horizon has passed them keeps out the writes that a copy has given up.
	mayRevive := c.putBack != 0 && archive.Millis(min(have.ownHorizon, have.Horizon)) <= c.putBack
	gapIsBridgeable := s.gap != nil && s.Ring.Changed(p) <= s.gap.Epoch
	roundIsDue := c.awaitsRound && archive.Millis(have.ownHorizon) <= c.tailsBegan
	patchSuffices := have.Based && have.Uploaded && have.ownHorizon <= have.Horizon
	switch {
	case mayRevive && archive.Millis(have.ownHorizon) <= c.putBack:
		return raiseHorizon
	case mayRevive: // Nothing but a base will do.
	case gapIsBridgeable && !patched:
		return bridgeGap
	case c.lastChance && !patched:
		return makePatch
	case have.leftBehind || c.leavesToOthers:
		return leaveAlone
	case roundIsDue && !have.Uploaded:
		return raiseHorizon
	case patchSuffices:
		return makePatch
	}
	if s.isChosen(p, have.counting) {
		return makeBase
	}
	return leaveAlone
}

// tasks decides what to upload, most urgent first, and reports whether this node's tails count for all that it owns.
func (u *maintenance) tasks(s *audit) (_ []task, allCount bool) {
	bridge := task{kind: archive.Patch, job: pace.Archive, held: s.gap, partitions: s.Ring.NewSet()}
	patch := task{kind: archive.Patch, job: pace.Archive, partitions: s.Ring.NewSet()}
	base := task{kind: archive.Base, job: pace.Archive, partitions: s.Ring.NewSet()}
	renewal := task{kind: archive.Base, job: pace.Routine, partitions: s.Ring.NewSet()}
	needOf := u.catalog.Needs(s.history, u.archiver.collector.now(), u.archiver.Keep)
	incomplete := u.archiver.store.Damage.Incomplete()
	c := u.conditions(s)
	allCount = true
	hasMadeUp := true // for the writes that this node has dropped
	wakes := false
	for p := range s.Owned.All() {
		horizon := u.archiver.store.Horizons.At(p).Recorded
		need := needOf(p, horizon)
		have := partitionState{Need: need, partition: p, ownHorizon: horizon, counting: s.history.Counting(p), leftBehind: need.Term > s.Number}
		counts := need.Based && slices.Contains(have.counting, s.self)
		if !counts {
			allCount = false
			// A node that is left behind can do no more than one patch, which has the writes that it has dropped.
			hasMadeUp = hasMadeUp && have.leftBehind && u.patched.Has(p)
		}
		if need.Suspect {
			u.wroteAt = run.Now() // This makes the next audit come soon.
		}
		if incomplete.Has(p) || need.Recovering {
			continue
		}
		var todo action
		if counts {
			todo = c.renew(s, &have)
		} else {
			todo = c.catchUp(s, &have, u.patched.Has(p))
		}
		switch todo {
		case raiseHorizon:
			wakes = true
		case bridgeGap:
			bridge.partitions.Add(p)
		case makePatch:
			patch.partitions.Add(p)
		case makeBase:
			base.partitions.Add(p)
		case renewBase:
			renewal.partitions.Add(p)
		}
	}
	if wakes && !c.closing {
		u.wakeRounds()
	}
	if hasMadeUp {
		u.archiver.tails.overflowed.CompareAndSwap(u.audited.stream, 0)
	}
	if bridge.partitions.Len() == 0 && !s.Owned.Overlaps(incomplete) {
		u.archiver.tails.bridged.Store(u.audited.stream)
	}
	bridge.gap, bridge.partitions = u.bridges.oldest(s, bridge.partitions)
	return []task{bridge, patch, base, renewal}, allCount
}

// wakeRounds has the horizons rise although nobody writes, and this node look at them soon.
func (u *maintenance) wakeRounds() {
	_, _ = u.archiver.store.Clock.Next(u.archiver.life.Context(), 0, run.Now().Add(u.archiver.life.MaxRequest)) // the next audit tries again
	u.wroteAt = run.Now()
}

// conclude publishes the result of an audit, which is nil if it has not found this node's tails.
func (u *maintenance) conclude(s *audit, allCount bool) {
	next := auditResult{auditScope: u.audited, at: u.archiver.collector.now()}
	if s != nil {
		last := s.history.Covered.Last()
		kept := min(u.pruner.KeepFrom(u.catalog, next.at), last) // earlier times may be pruned before the next audit
		next.covered = u.catalog.Covered("").Since(kept).Through(last)
	}
	u.uncountedSince = cmp.Or(u.uncountedSince, run.Now())
	if allCount {
		u.uncountedSince, next.since = time.Time{}, s.history.LastChange()
		next.countingStreams, _ = s.countingStreams()
		u.archiver.LocalState.change(func(r *savedState) { r.PutBack = 0 })
	}
	u.archiver.mu.Lock()
	defer u.archiver.mu.Unlock()
	u.archiver.mu.auditResult = next
	if !allCount && (s == nil || len(u.catalog.Flaws) > 0) {
		u.archiver.mu.told = 0
		u.archiver.mu.uploaded = 0
	}
}

// backfillAtClose does what needs no other member: it bridges a gap, or makes the bases of a node that is alone or has dropped writes.
func (u *maintenance) backfillAtClose(ctx context.Context) error {
	// If the last tail was full, the gap behind it shows only with the next one.
	if (u.archiver.Counts() && !u.archiver.collector.hasNews()) || !u.archiver.cluster.TrustedHere() {
		return nil
	}
	for {
		s, err := u.audit(ctx, u.archiver.cluster.View(), nil)
		if err == nil {
			err = u.backfill(ctx, s)
		}
		if err != nil || !u.unfinished {
			return err
		}
	}
}
