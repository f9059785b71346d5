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
	// The tails of other owners may yet make this node's count, so it waits for waitForOtherOwners and one of their intervals.
	waitForOtherOwners = 2 * time.Second
	// A store of more than smallStoreBytes waits up to maxHorizonWait for a round before its first base. Behind the
	// horizon one copy is enough.
	smallStoreBytes, maxHorizonWait = 4 << 20, time.Minute
)

// An auditSnapshot is the archive and the members as this node has found them.
type auditSnapshot struct {
	*cluster.View
	self            uint64
	history         *archive.History
	ableUploaders   []uint64         // the members that could upload a base, ascending
	gap             *store.HoldPoint // where the tails broke off, if a patch can still bridge that
	bucketIsShared  bool             // all members that archive do so here
	hasLegacyWriter bool             // see expectsLegacyTails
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

// auditBucket reads what is new in the archive. The reports are in the order of v.Nodes, and may be missing.
func (m *maintenance) auditBucket(ctx context.Context, v *cluster.View, reports []memberReport) (*auditSnapshot, error) {
	err := m.archiver.tails.flush(ctx, flushAlways)
	last := m.archiver.lastTail()
	now := auditScope{last.Stream, archive.PlacementOf(v.Epoch)}
	if now != m.audited {
		m.audited, m.uncountedSince, m.patched, m.ownTails = now, run.Now(), nil, nil
	}
	m.unfinished = false
	if err != nil {
		return nil, err
	}
	catalog, err := m.catalog.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	m.catalog = catalog
	s := &auditSnapshot{View: v, self: m.archiver.store.Self.UID, history: catalog.History(last.Cluster), bucketIsShared: true}
	if s.history == nil || !s.streamReaches(last.Stream, last.Through) {
		m.archiver.tails.connected.Store(false) // so that it sends its placement again
		m.publishAuditResult(nil, false)
		return nil, errVanished
	}
	m.ownTails = slices.DeleteFunc(slices.Clone(s.history.Tails), func(t *archive.Upload) bool { return t.Stream != last.Stream })
	if held := m.archiver.store.Hold.Point(); held != nil && held.Stream != last.Stream && s.streamReaches(held.Stream, held.Through) {
		s.gap = held
	}
	m.archiver.recordStageResult(stageAudit, cmp.Or(s.findAbleUploaders(reports), m.checkArchiveHealth(s.history)))
	m.checkRestoreSource(ctx, last)
	s.hasLegacyWriter = s.expectsLegacyTails(reports, last.Through)
	return s, nil
}

// streamReaches reports whether a stream in the archive reaches a time.
func (s *auditSnapshot) streamReaches(stream uint64, through int64) bool {
	return slices.ContainsFunc(s.history.Tails, func(t *archive.Upload) bool { return t.Stream == stream && t.Through >= through })
}

// findAbleUploaders finds the members that are able, and fails if one writes to another bucket.
func (s *auditSnapshot) findAbleUploaders(reports []memberReport) (err error) {
	s.ableUploaders = []uint64{s.self}
	for i, r := range reports {
		switch n, last := &s.Nodes[i], s.history.LastTail(s.Nodes[i].UID); {
		case n.Local() || r.Through == 0 || !s.HoldsData(i):
		case last == nil || last.Through < r.Through:
			s.bucketIsShared = false
			err = wording.Errorf("kvstore: what %s has archived cannot be read here; give all members the same {Options.Archive|--archive and key}, on a volume that they share", n.ID)
		case r.Able:
			s.ableUploaders = append(s.ableUploaders, n.UID)
		}
	}
	slices.Sort(s.ableUploaders)
	return err
}

// expectsLegacyTails reports whether more tails that may have holes are to be expected, each of which would call for new bases again.
func (s *auditSnapshot) expectsLegacyTails(reports []memberReport, now int64) bool {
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

// checkArchiveHealth is what an operator should know of the archive as a whole.
func (m *maintenance) checkArchiveHealth(h *archive.History) error {
	c := m.catalog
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
	m.logHarmlessDefect()
	return nil
}

// logHarmlessDefect logs the newest flaw once. It calls for no action, but whatever has deleted the object may go on.
func (m *maintenance) logHarmlessDefect() {
	if len(m.catalog.Flaws) == 0 {
		return
	}
	newest := m.catalog.Flaws[len(m.catalog.Flaws)-1]
	if newest.Error() != m.lastLoggedDefect {
		m.lastLoggedDefect = newest.Error()
		m.archiver.life.Logger.Warn("kvstore: the archive does without a missing object; unless you have moved it away, see that nothing else deletes there", "err", newest)
	}
}

// countingStreams gives the streams of the members whose tails count for all that they own, and the UIDs of the other owners.
func (s *auditSnapshot) countingStreams() (streams, uncounted []uint64) {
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

func (s *auditSnapshot) isPruner() bool { return s.ableUploaders[0] == s.self && s.Owned.Len() > 0 }

// isBaseUploader reports whether this node is to make the base of partition p, among the able owners that are not excused. Each gets
// a range of tokens, so that a restore finds long runs of one node's blocks.
func (s *auditSnapshot) isBaseUploader(p int, excused []uint64) bool {
	owners := slices.DeleteFunc(s.Owners(p), func(uid uint64) bool {
		return uid != s.self && (!slices.Contains(s.ableUploaders, uid) || slices.Contains(excused, uid))
	})
	slices.Sort(owners)
	return owners[p*len(owners)/s.Ring.Partitions()] == s.self
}

// A uploadTask is the partitions for which this node has to upload something.
type uploadTask struct {
	kind       archive.Kind
	job        pace.Job
	gap, held  *store.HoldPoint // that a patch is to bridge, and the hold at or before that
	partitions ring.Set
}

// backfill makes one upload for the most urgent task, if there is any.
func (m *maintenance) backfill(ctx context.Context, s *auditSnapshot) error {
	tasks, allCount := m.planUploads(s)
	m.publishAuditResult(s, allCount && s.bucketIsShared)
	for _, c := range tasks {
		if c.partitions.Len() == 0 {
			continue
		}
		done, err := m.runUploadTask(ctx, s.Place, c)
		if c.kind == archive.Patch {
			m.patched = m.patched.Union(done)
		} else {
			m.madeBase = true
		}
		m.unfinished = err == nil
		return err
	}
	return nil
}

// An backfillAction is what this node does about one partition after an audit.
type backfillAction uint8

const (
	leaveAlone   backfillAction = iota
	raiseHorizon                // no upload is of use before a round has raised the horizon
	bridgeGap
	makePatch
	makeBase
	renewBase
)

// backfillConditions are the facts of one audit that hold for all partitions.
type backfillConditions struct {
	closing bool
	// lastChance says that the node closes and has dropped writes that the others may lack too.
	lastChance bool
	// leavesToOthers says that another owner may yet make the upload, so this node makes none.
	leavesToOthers bool
	// awaitsRound says that the node has so much data that it had better wait for a round than upload all of it.
	awaitsRound  bool
	tailsBegan   int64 // when this node's present tails began, in Unix milliseconds
	rolledBackAt int64 // see savedState.PutBack
}

func (m *maintenance) backfillConditions(s *auditSnapshot) backfillConditions {
	waited := run.Since(cmp.Or(m.uncountedSince, run.Now()))
	c := backfillConditions{closing: m.archiver.life.Stopped()}
	engine := m.archiver.store.Engine().Metrics()
	c.tailsBegan = m.archiver.lastTail().Began
	// A node that closes leaves its bases to the others, unless it has dropped writes that they may lack too.
	// It then begins with a patch, which also counts for a base that another owner stores after this node has closed.
	c.lastChance = c.closing && m.archiver.tails.overflowStream.Load() != 0 && !s.Alone()
	if !s.Alone() && !c.lastChance {
		c.leavesToOthers = c.closing || waited < waitForOtherOwners+m.archiver.Every
		large := int64(engine.TableBytes)+engine.MemtableBytes > smallStoreBytes
		isDown := func(n cluster.Node) bool { return !n.Up() }
		c.awaitsRound = waited < maxHorizonWait && large && !slices.ContainsFunc(s.Nodes, isDown)
	}
	c.rolledBackAt = m.archiver.LocalState.get().PutBack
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

// chooseRenewalAction chooses the action for a partition for which this node's tails count. At most it needs a newer base.
func (c *backfillConditions) chooseRenewalAction(s *auditSnapshot, state *partitionState) backfillAction {
	makesBase := func() bool { return !c.closing && s.isBaseUploader(state.partition, nil) }
	switch {
	case state.Suspect && !s.hasLegacyWriter && makesBase():
		return makeBase
	case state.Outdated && makesBase():
		return renewBase
	case state.Stale:
		return raiseHorizon
	}
	return leaveAlone
}

// chooseCatchUpAction chooses the action for a partition for which this node's tails do not count. patched says that the
// node has uploaded a patch of it already.
func (c *backfillConditions) chooseCatchUpAction(s *auditSnapshot, state *partitionState, patched bool) backfillAction {
	p := state.partition
	// Only a base whose horizon has passed them keeps out the writes that a copy has given up.
	mayRevive := c.rolledBackAt != 0 && archive.Millis(min(state.ownHorizon, state.Horizon)) <= c.rolledBackAt
	gapIsBridgeable := s.gap != nil && s.Ring.Changed(p) <= s.gap.Epoch
	roundIsDue := c.awaitsRound && archive.Millis(state.ownHorizon) <= c.tailsBegan
	patchSuffices := state.Based && state.Uploaded && state.ownHorizon <= state.Horizon
	switch {
	case mayRevive && archive.Millis(state.ownHorizon) <= c.rolledBackAt:
		return raiseHorizon
	case mayRevive: // Nothing but a base will do.
	case gapIsBridgeable && !patched:
		return bridgeGap
	case c.lastChance && !patched:
		return makePatch
	case state.leftBehind || c.leavesToOthers:
		return leaveAlone
	case roundIsDue && !state.Uploaded:
		return raiseHorizon
	case patchSuffices:
		return makePatch
	}
	if s.isBaseUploader(p, state.counting) {
		return makeBase
	}
	return leaveAlone
}

// planUploads decides what to upload, most urgent first, and reports whether this node's tails count for all that it owns.
func (m *maintenance) planUploads(s *auditSnapshot) (_ []uploadTask, allCount bool) {
	bridge := uploadTask{kind: archive.Patch, job: pace.Archive, held: s.gap, partitions: s.Ring.NewSet()}
	patch := uploadTask{kind: archive.Patch, job: pace.Archive, partitions: s.Ring.NewSet()}
	base := uploadTask{kind: archive.Base, job: pace.Archive, partitions: s.Ring.NewSet()}
	renewal := uploadTask{kind: archive.Base, job: pace.Routine, partitions: s.Ring.NewSet()}
	needOf := m.catalog.Needs(s.history, m.archiver.collector.now(), m.archiver.Keep)
	incomplete := m.archiver.store.Damage.Incomplete()
	c := m.backfillConditions(s)
	allCount = true
	hasMadeUp := true // for the writes that this node has dropped
	wakes := false
	for p := range s.Owned.All() {
		horizon := m.archiver.store.Horizons.At(p).Recorded
		need := needOf(p, horizon)
		state := partitionState{Need: need, partition: p, ownHorizon: horizon, counting: s.history.Counting(p), leftBehind: need.Term > s.Number}
		counts := need.Based && slices.Contains(state.counting, s.self)
		if !counts {
			allCount = false
			// A node that is left behind can do no more than one patch, which has the writes that it has dropped.
			hasMadeUp = hasMadeUp && state.leftBehind && m.patched.Has(p)
		}
		if need.Suspect {
			m.wroteAt = run.Now() // This makes the next audit come soon.
		}
		if incomplete.Has(p) || need.Recovering {
			continue
		}
		var todo backfillAction
		if counts {
			todo = c.chooseRenewalAction(s, &state)
		} else {
			todo = c.chooseCatchUpAction(s, &state, m.patched.Has(p))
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
		m.triggerHorizonRounds()
	}
	if hasMadeUp {
		m.archiver.tails.overflowStream.CompareAndSwap(m.audited.stream, 0)
	}
	if bridge.partitions.Len() == 0 && !s.Owned.Overlaps(incomplete) {
		m.archiver.tails.bridgedStream.Store(m.audited.stream)
	}
	bridge.gap, bridge.partitions = m.bridges.oldestGap(s, bridge.partitions)
	return []uploadTask{bridge, patch, base, renewal}, allCount
}

// triggerHorizonRounds has the horizons rise although nobody writes, and this node look at them soon.
func (m *maintenance) triggerHorizonRounds() {
	_, _ = m.archiver.store.Clock.Next(m.archiver.life.Context(), 0, run.Now().Add(m.archiver.life.MaxRequest)) // the next audit tries again
	m.wroteAt = run.Now()
}

// publishAuditResult publishes the result of an audit, which is nil if it has not found this node's tails.
func (m *maintenance) publishAuditResult(s *auditSnapshot, allCount bool) {
	next := auditResult{auditScope: m.audited, at: m.archiver.collector.now()}
	if s != nil {
		last := s.history.Covered.Last()
		kept := min(m.pruner.KeepFrom(m.catalog, next.at), last) // earlier times may be pruned before the next audit
		next.covered = m.catalog.Covered("").Since(kept).Through(last)
	}
	m.uncountedSince = cmp.Or(m.uncountedSince, run.Now())
	if allCount {
		m.uncountedSince, next.since = time.Time{}, s.history.LastChange()
		next.countingStreams, _ = s.countingStreams()
		m.archiver.LocalState.update(func(r *savedState) { r.PutBack = 0 })
	}
	m.archiver.mu.Lock()
	defer m.archiver.mu.Unlock()
	m.archiver.mu.auditResult = next
	if !allCount && (s == nil || len(m.catalog.Flaws) > 0) {
		m.archiver.mu.reportedUntil = 0
		m.archiver.mu.uploadedUntil = 0
	}
}

// backfillAtClose does what needs no other member: it bridges a gap, or makes the bases of a node that is alone or has dropped writes.
func (m *maintenance) backfillAtClose(ctx context.Context) error {
	// If the last tail was full, the gap behind it shows only with the next one.
	if (m.archiver.Counts() && !m.archiver.collector.hasUnarchivedChanges()) || !m.archiver.cluster.TrustedHere() {
		return nil
	}
	for {
		s, err := m.auditBucket(ctx, m.archiver.cluster.View(), nil)
		if err == nil {
			err = m.backfill(ctx, s)
		}
		if err != nil || !m.unfinished {
			return err
		}
	}
}
