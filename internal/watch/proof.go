package watch

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// A planScope is the range of partitions that a feed covers, together with its consistency level.
type planScope struct {
	first, last int
	level       coord.Level
}

// A quorumPlan lists the owners that must report their changes to a feed in one epoch. It is immutable, and feeds
// with the same planScope share it.
type quorumPlan struct {
	planScope
	owners []uint64 // UIDs
	// quorums has one element for each distinct set of owners among the partitions.
	quorums []readQuorum
	// local is set if this node is an owner of all the partitions.
	local bool
	// err is set if the consistency level cannot be met.
	err error
}

// A readQuorum describes which owners must answer a read, for partitions that have the same owners.
type readQuorum struct {
	// owners holds indexes into quorumPlan.owners. Element i corresponds to bit i in need.
	owners []int
	need   replica.Need
}

// tokenRange returns the lowest and highest token that a key of the feed can have.
func (f *feed) tokenRange() (lo, hi uint64) {
	if !f.Prefix {
		return ring.Token(f.Key), ring.Token(f.Key)
	}
	lo, hi = group.TokenRange(f.Key)
	return lo, min(hi, store.LastToken)
}

func newQuorumPlan(v *cluster.View, s planScope) *quorumPlan {
	pl := &quorumPlan{planScope: s, local: true}
	known := map[string]bool{}
	for p := s.first; p <= s.last; p++ {
		targets, need, err := coord.ReadQuorum(v, p, s.level)
		if err != nil {
			return &quorumPlan{planScope: s, err: err}
		}
		pl.local = pl.local && slices.ContainsFunc(targets, func(t cluster.Target) bool { return t.Local() })
		q := readQuorum{need: need}
		for _, t := range targets {
			if !slices.Contains(pl.owners, t.UID) {
				pl.owners = append(pl.owners, t.UID)
			}
			q.owners = append(q.owners, slices.Index(pl.owners, t.UID))
		}
		if name := fmt.Sprint(q); !known[name] {
			known[name] = true
			pl.quorums = append(pl.quorums, q)
		}
	}
	return pl
}

// connectLocked links the feed to all owners of its partitions in the hub's epoch.
func (f *feed) connectLocked() {
	h := f.hub
	v := f.hub.mu.view
	lo, hi := f.tokenRange()
	s := planScope{v.Ring.Partition(lo), v.Ring.Partition(hi), f.level}
	if h.mu.plans[s] == nil {
		h.mu.plans[s] = newQuorumPlan(v, s)
	}
	f.plan = h.mu.plans[s]
	f.quietUntil = 0
	if errors.Is(f.plan.err, errs.Invalid) && f.asOf == 0 {
		f.endLocked(f.plan.err)
		return
	}
	f.sources = make([]feedSource, len(f.plan.owners))
	f.awaitingLoad = f.Prefix && f.asOf == 0 && v.Move == nil
	for i, uid := range f.plan.owners {
		f.sources[i] = feedSource{feed: f, link: h.findOrAddLinkLocked(uid)}
		f.sources[i].link.addSourceLocked(&f.sources[i])
	}
}

// isMetBy reports whether the sources for which matches returns true form a read quorum.
func (q *readQuorum) isMetBy(sources []feedSource, matches func(*feedSource) bool) bool {
	var set uint64
	for bit, i := range q.owners {
		if matches(&sources[i]) {
			set |= 1 << bit
		}
	}
	return q.need.Met(set)
}

// reportedUpTo returns the latest time up to which a read quorum has reported every stored write (rule:
// watch-quorum).
func (q *readQuorum) reportedUpTo(sources []feedSource) (latest instant) {
	for _, candidate := range q.owners {
		at := sources[candidate].reportedUpTo()
		if q.isMetBy(sources, func(s *feedSource) bool { return s.reportedUpTo() >= at }) || !defences.WatchQuorum {
			latest = max(latest, at)
		}
	}
	return latest
}

// advanceAsOfLocked advances f.asOf, the time up to which the feed is known to be up to date. A read quorum of each
// partition must have reported its writes up to that time, and the feed must have read the reported keys (rule:
// watch-open).
func (f *feed) advanceAsOfLocked() {
	if len(f.sources) == 0 {
		return
	}
	if len(f.hub.mu.expiring) > 0 {
		// A value may have expired during a read. Mark its key dirty before asOf advances.
		f.hub.rereadExpiredLocked(f.hub.now())
	}
	proven := f.plan.quorums[0].reportedUpTo(f.sources)
	for i := 1; i < len(f.plan.quorums); i++ {
		proven = min(proven, f.plan.quorums[i].reportedUpTo(f.sources))
	}
	for _, g := range f.dirty {
		if proven <= f.asOf || !defences.WatchOpen {
			break
		}
		proven = min(proven, g.since)
	}
	f.asOf = max(f.asOf, proven)
}

// pollOwnersForNewWatcherLocked polls all owners immediately, so that f.asOf reaches a new watcher's start time as
// soon as possible.
func (f *feed) pollOwnersForNewWatcherLocked(start instant) {
	if f.newestWatcherStart == 0 {
		f.hub.mu.awaited = append(f.hub.mu.awaited, f)
	}
	f.newestWatcherStart = start
	f.quietUntil = 0
	for i := range f.sources {
		f.sources[i].link.pollNowLocked()
	}
}

// wakeStartingWatchersLocked advances f.asOf and wakes the new watchers whose start time it has reached, so that
// they need not wait for the next tick.
func (f *feed) wakeStartingWatchersLocked() {
	before := f.asOf
	if f.ended != nil || before >= f.newestWatcherStart {
		return
	}
	f.advanceAsOfLocked()
	for _, w := range f.watchers {
		if before < w.start && w.start <= f.asOf {
			w.wake()
		}
	}
}

// wakeStartingWatchersLocked wakes the new watchers of every feed that has now caught up with their start time.
func (h *Hub) wakeStartingWatchersLocked() {
	h.mu.awaited = slices.DeleteFunc(h.mu.awaited, func(f *feed) bool {
		f.wakeStartingWatchersLocked()
		if f.ended != nil || f.asOf >= f.newestWatcherStart {
			f.newestWatcherStart = 0
		}
		return f.newestWatcherStart == 0
	})
}

// isLoadingLocked reports whether the feed is behind only because it has many keys to load: enough owners are
// current or being scanned, and no read is failing.
func (f *feed) isLoadingLocked(now instant) bool {
	busy := func(s *feedSource) bool { return s.isMakingProgress(now) }
	healthy := func(s *feedSource) bool { return busy(s) || now-s.reportedUpTo() <= StaleAfter }
	// After the scans have finished, the keys from their last pages may still have to be read.
	working := f.asOf == 0 && f.reading && len(f.dirty) > smallBatchKeys
	for i := range f.sources {
		working = working || busy(&f.sources[i])
	}
	unmet := func(q readQuorum) bool { return !q.isMetBy(f.sources, healthy) }
	return working && len(f.sources) > 0 && f.readErr == nil && !slices.ContainsFunc(f.plan.quorums, unmet)
}

// staleCauseLocked returns an error that explains why the feed is stale.
func (f *feed) staleCauseLocked(now instant) error {
	h := f.hub
	switch {
	case !h.cluster.Ready():
		return h.cluster.NotReadyError()
	case f.readErr != nil:
		return f.readErr
	case f.plan != nil && f.plan.err != nil:
		return fmt.Errorf("%w: the level %q cannot be met", errs.Unavailable, f.level)
	case f.isLoadingLocked(now):
		return fmt.Errorf("%w: the keys are being listed again", errs.Unavailable)
	}
	var silent []string
	for i := range f.sources {
		if s := &f.sources[i]; now-s.reportedUpTo() > StaleAfter-tick {
			silent = append(silent, fmt.Sprintf("%s: %v", h.mu.view.Node(s.link.uid).ID, cmp.Or(s.link.failure, s.failure, errs.NoAnswer)))
		}
	}
	if silent == nil {
		return fmt.Errorf("%w: the changed keys have not all been read yet", errs.Unavailable)
	}
	return fmt.Errorf("%w: too few owners are reporting their changes (%s)", errs.Unavailable, strings.Join(silent, "; "))
}
