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

// A planScope is the partitions of a feed, with its level.
type planScope struct {
	first, last int
	level       coord.Level
}

// A quorumPlan says whose word a feed needs in one epoch. It is immutable, and shared by feeds.
type quorumPlan struct {
	planScope
	owners  []uint64     // UIDs
	quorums []readQuorum // one for each set of owners that some of the partitions have
	local   bool         // this node is an owner of all the partitions
	err     error        // the level cannot be met
}

// A readQuorum is what a read of some partitions needs.
type readQuorum struct {
	owners []int // among those of the plan, in the order of need's bits
	need   replica.Need
}

// tokenRange gives the first and the last token that a key of the feed may have.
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
		targets, need, err := coord.ReadNeed(v, p, s.level)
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
			known[name], pl.quorums = true, append(pl.quorums, q)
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

// isMetBy reports whether the owners of which something holds are enough for a read.
func (q *readQuorum) isMetBy(sources []feedSource, matches func(*feedSource) bool) bool {
	var set uint64
	for bit, i := range q.owners {
		if matches(&sources[i]) {
			set |= 1 << bit
		}
	}
	return q.need.Met(set)
}

// reportedUpTo is the latest instant up to which enough owners have told all that they stored
// (rule: watch-quorum).
func (q *readQuorum) reportedUpTo(sources []feedSource) (latest instant) {
	for _, candidate := range q.owners {
		at := sources[candidate].reportedUpTo()
		if q.isMetBy(sources, func(s *feedSource) bool { return s.reportedUpTo() >= at }) || !defences.WatchQuorum {
			latest = max(latest, at)
		}
	}
	return latest
}

// advanceAsOfLocked raises asOf as far as the owners and the open entries allow (rule: watch-open).
func (f *feed) advanceAsOfLocked() {
	if len(f.sources) == 0 {
		return
	}
	if len(f.hub.mu.expiring) > 0 { // a deadline that passed during a read has not opened its key yet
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

// requestProofLocked has the feed prove as soon as it can that it is as of an instant.
func (f *feed) requestProofLocked(start instant) {
	if f.awaited == 0 {
		f.hub.mu.awaited = append(f.hub.mu.awaited, f)
	}
	f.awaited = start
	f.quietUntil = 0
	for i := range f.sources {
		f.sources[i].link.pollNowLocked()
	}
}

// wakeStartingWatchersLocked tells the watchers that wait for their first proof if it is there, without waiting
// for the next tick.
func (f *feed) wakeStartingWatchersLocked() {
	before := f.asOf
	if f.ended != nil || before >= f.awaited {
		return
	}
	f.advanceAsOfLocked()
	for _, w := range f.watchers {
		if before < w.start && w.start <= f.asOf {
			w.wake()
		}
	}
}

// wakeStartingWatchersLocked is that for all feeds, after a link has proven something.
func (h *Hub) wakeStartingWatchersLocked() {
	h.mu.awaited = slices.DeleteFunc(h.mu.awaited, func(f *feed) bool {
		f.wakeStartingWatchersLocked()
		if f.ended != nil || f.asOf >= f.awaited {
			f.awaited = 0
		}
		return f.awaited == 0
	})
}

// isLoadingLocked reports whether the feed is on its way to a proof, and only the number of its keys
// holds it up: enough owners are being listed or have been, and no read fails.
func (f *feed) isLoadingLocked(now instant) bool {
	busy := func(s *feedSource) bool { return s.isMakingProgress(now) }
	healthy := func(s *feedSource) bool { return busy(s) || now-s.reportedUpTo() <= StaleAfter }
	working := f.asOf == 0 && f.reading && len(f.dirty) > smallBatchKeys // the keys of the last pages are being read
	for i := range f.sources {
		working = working || busy(&f.sources[i])
	}
	return working && len(f.sources) > 0 && f.readErr == nil && !slices.ContainsFunc(f.plan.quorums, func(q readQuorum) bool { return !q.isMetBy(f.sources, healthy) })
}

// staleCauseLocked says why the feed has had no proof for so long.
func (f *feed) staleCauseLocked(now instant) error {
	h := f.hub
	switch {
	case !h.cluster.Ready():
		return h.cluster.NotReady()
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
	return fmt.Errorf("%w: too few owners tell of their changes (%s)", errs.Unavailable, strings.Join(silent, "; "))
}
