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

// A scope is the partitions of a feed, with its level.
type scope struct {
	first, last int
	level       coord.Level
}

// A plan says whose word a feed needs in one epoch. It is immutable, and shared by feeds.
type plan struct {
	scope
	owners  []uint64 // UIDs
	quorums []quorum // one for each set of owners that some of the partitions have
	local   bool     // this node is an owner of all the partitions
	err     error    // the level cannot be met
}

// A quorum is what a read of some partitions needs.
type quorum struct {
	owners []int // among those of the plan, in the order of need's bits
	need   replica.Need
}

// tokens gives the first and the last token that a key of the feed may have.
func (f *feed) tokens() (lo, hi uint64) {
	if !f.Prefix {
		return ring.Token(f.Key), ring.Token(f.Key)
	}
	lo, hi = group.TokenRange(f.Key)
	return lo, min(hi, store.LastToken)
}

func makePlan(v *cluster.View, s scope) *plan {
	pl := &plan{scope: s, local: true}
	known := map[string]bool{}
	for p := s.first; p <= s.last; p++ {
		targets, need, err := coord.ReadNeed(v, p, s.level)
		if err != nil {
			return &plan{scope: s, err: err}
		}
		pl.local = pl.local && slices.ContainsFunc(targets, func(t cluster.Target) bool { return t.Local() })
		q := quorum{need: need}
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
	lo, hi := f.tokens()
	s := scope{v.Ring.Partition(lo), v.Ring.Partition(hi), f.level}
	if h.mu.plans[s] == nil {
		h.mu.plans[s] = makePlan(v, s)
	}
	f.plan = h.mu.plans[s]
	f.quietUntil = 0
	if errors.Is(f.plan.err, errs.Invalid) && f.asOf == 0 {
		f.endLocked(f.plan.err)
		return
	}
	f.sources = make([]source, len(f.plan.owners))
	f.gathering = f.Prefix && f.asOf == 0 && v.Move == nil
	for i, uid := range f.plan.owners {
		f.sources[i] = source{feed: f, link: h.linkLocked(uid)}
		f.sources[i].link.addLocked(&f.sources[i])
	}
}

// met reports whether the owners of which something holds are enough for a read.
func (q *quorum) met(sources []source, holds func(*source) bool) bool {
	var set uint64
	for bit, i := range q.owners {
		if holds(&sources[i]) {
			set |= 1 << bit
		}
	}
	return q.need.Met(set)
}

// proven is the latest instant up to which enough owners have told all that they stored
// (rule: watch-quorum).
func (q *quorum) proven(sources []source) (latest instant) {
	for _, candidate := range q.owners {
		at := sources[candidate].proven()
		if q.met(sources, func(s *source) bool { return s.proven() >= at }) || !defences.WatchQuorum {
			latest = max(latest, at)
		}
	}
	return latest
}

// advanceLocked raises asOf as far as the owners and the open entries allow (rule: watch-open).
func (f *feed) advanceLocked() {
	if len(f.sources) == 0 {
		return
	}
	if len(f.hub.mu.expiring) > 0 { // a deadline that passed during a read has not opened its key yet
		f.hub.expireLocked(f.hub.now())
	}
	proven := f.plan.quorums[0].proven(f.sources)
	for i := 1; i < len(f.plan.quorums); i++ {
		proven = min(proven, f.plan.quorums[i].proven(f.sources))
	}
	for _, g := range f.open {
		if proven <= f.asOf || !defences.WatchOpen {
			break
		}
		proven = min(proven, g.since)
	}
	f.asOf = max(f.asOf, proven)
}

// awaitLocked has the feed prove as soon as it can that it is as of an instant.
func (f *feed) awaitLocked(start instant) {
	if f.awaited == 0 {
		f.hub.mu.awaited = append(f.hub.mu.awaited, f)
	}
	f.awaited = start
	f.quietUntil = 0
	for i := range f.sources {
		f.sources[i].link.hurryLocked()
	}
}

// hurryLocked tells the watchers that wait for their first proof if it is there, without waiting
// for the next tick.
func (f *feed) hurryLocked() {
	before := f.asOf
	if f.ended != nil || before >= f.awaited {
		return
	}
	f.advanceLocked()
	for _, w := range f.watchers {
		if before < w.start && w.start <= f.asOf {
			w.wake()
		}
	}
}

// hurryLocked is that for all feeds, after a link has proven something.
func (h *Hub) hurryLocked() {
	h.mu.awaited = slices.DeleteFunc(h.mu.awaited, func(f *feed) bool {
		f.hurryLocked()
		if f.ended != nil || f.asOf >= f.awaited {
			f.awaited = 0
		}
		return f.awaited == 0
	})
}

// loadingLocked reports whether the feed is on its way to a proof, and only the number of its keys
// holds it up: enough owners are being listed or have been, and no read fails.
func (f *feed) loadingLocked(now instant) bool {
	busy := func(s *source) bool { return s.busy(now) }
	sound := func(s *source) bool { return busy(s) || now-s.proven() <= StaleAfter }
	working := f.asOf == 0 && f.reading && len(f.open) > fewKeys // the keys of the last pages are being read
	for i := range f.sources {
		working = working || busy(&f.sources[i])
	}
	return working && len(f.sources) > 0 && f.failure == nil && !slices.ContainsFunc(f.plan.quorums, func(q quorum) bool { return !q.met(f.sources, sound) })
}

// causeLocked says why the feed has had no proof for so long.
func (f *feed) causeLocked(now instant) error {
	h := f.hub
	switch {
	case !h.cluster.Ready():
		return h.cluster.NotReady()
	case f.failure != nil:
		return f.failure
	case f.plan != nil && f.plan.err != nil:
		return fmt.Errorf("%w: the level %q cannot be met", errs.Unavailable, f.level)
	case f.loadingLocked(now):
		return fmt.Errorf("%w: the keys are being listed again", errs.Unavailable)
	}
	var silent []string
	for i := range f.sources {
		if s := &f.sources[i]; now-s.proven() > StaleAfter-tick {
			silent = append(silent, fmt.Sprintf("%s: %v", h.mu.view.Node(s.link.uid).ID, cmp.Or(s.link.failure, s.failure, errs.NoAnswer)))
		}
	}
	if silent == nil {
		return fmt.Errorf("%w: the changed keys have not all been read yet", errs.Unavailable)
	}
	return fmt.Errorf("%w: too few owners tell of their changes (%s)", errs.Unavailable, strings.Join(silent, "; "))
}
