package archive

import (
	"slices"
	"time"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// This file judges at which times a base and the uploads above its horizon have every write that a quorum has
// acknowledged (rule: archive-covers). DESIGN.md has the argument.

// An assumption is how far the last tail of a node is taken to reach.
type assumption int

const (
	asUploaded assumption = iota
	asIdle                // an idle node stays so until its next heartbeat
	asClosed              // and a closed one stays closed
)

// A class is the partitions that have had the same owners, bases and patches, and so get the same judgement.
type class struct {
	*History
	partition              int // one of them
	terms                  []term
	bases                  []base // the newest last
	patches                []*Upload
	covered, coveredIfIdle Spans
}

// A term is the epochs from first to before next, in which a partition keeps its owners.
type term struct {
	first, next uint64
	epoch       *topology.Epoch
	began       int64
	// follows says that no unknown term lies before this one.
	follows bool
	// forced says that an owner is expelled, so the cluster may give acknowledged writes up.
	forced bool
}

// A base is a state of a class that tails can be joined with. Without an upload it is the one that the cluster
// began with: its parent's, or nothing.
type base struct {
	upload  *Upload
	horizon uint64
	epoch   uint64
	ended   int64
	// complete are the times up to which it lacks no write, with the uploads above its horizon. It covers those since
	// it has ended, as it may have later writes than the others.
	complete, covered Spans
	// counting are the present owners whose newest tails count.
	counting []uint64
}

func (h *History) newClass(p int, placements []uint64) *class {
	c := &class{History: h, partition: p}
	for _, number := range placements {
		c.addTerm(h.placements[number])
	}
	if h.Origin.Cluster == "" || h.parent != nil {
		c.bases = append(c.bases, base{ended: h.Tails[0].Began})
	}
	for _, u := range h.scans {
		if x := u.extent(p); x != nil && u.Kind == Base {
			c.bases = append(c.bases, base{upload: u, horizon: x.Horizon, epoch: u.Epoch, ended: u.Through})
		} else if x != nil {
			c.patches = append(c.patches, u)
		}
	}
	for i := range c.bases {
		b := &c.bases[i]
		b.complete, b.counting = c.cover(b, asUploaded)
		b.covered = b.sinceRead(b.complete)
		coveredIfIdle, _ := c.cover(b, asIdle)
		c.covered, c.coveredIfIdle = union(c.covered, b.covered), union(c.coveredIfIdle, b.sinceRead(coveredIfIdle))
	}
	return c
}

func (c *class) addTerm(e *topology.Epoch) {
	t := term{first: e.Ring.Changed(c.partition), next: never, epoch: e, began: never}
	t.follows = t.first == 1
	if len(c.terms) > 0 {
		last := &c.terms[len(c.terms)-1]
		if t.first <= last.first {
			return
		}
		_, t.follows = c.epochs[t.first-1]
		last.next = t.first
	}
	t.forced = slices.ContainsFunc(e.Holders(c.partition), func(i int32) bool { return e.Standing(int(i)).Expelled })
	for _, chains := range c.chains {
		for _, ch := range chains {
			t.began = min(t.began, ch.entered(t.first))
		}
	}
	c.terms = append(c.terms, t)
}

// sinceRead leaves out the times before an uploaded base was read.
func (b *base) sinceRead(times Spans) Spans {
	if b.upload == nil {
		return times
	}
	return times.Since(b.ended)
}

// cover gives the times up to which b lacks no write, under an assumption.
func (c *class) cover(b *base, assumed assumption) (complete Spans, counting []uint64) {
	if b.upload == nil {
		complete = between(max(c.founded, 1), c.founded)
	}
	noneMissing := between(0, never) // the times at which no write of the terms so far is missing
	for i := range c.terms {
		t := &c.terms[i]
		if t.forced && b.epoch < t.next {
			return complete, nil
		}
		if !t.follows {
			noneMissing = nil
		}
		held, logged := map[int32]Spans{}, map[int32]Spans{}
		counting = nil
		for _, owner := range t.epoch.Ring.Owners(c.partition) {
			uid := t.epoch.Members[owner].UID
			held[owner], logged[owner] = c.archivedBy(uid, t, b, assumed)
			if last := c.LastTail(uid); last != nil && (held[owner].has(last.Through) || logged[owner].has(last.Through) && noneMissing.has(never)) {
				counting = append(counting, uid)
			}
		}
		noneMissing = union(c.byQuorum(t.epoch.Ring, held), intersection(c.byQuorum(t.epoch.Ring, logged), noneMissing))
		if t.forced {
			noneMissing = nil
		}
		lasted := between(t.began, never)
		hasNext := i+1 < len(c.terms)
		followed := hasNext && c.terms[i+1].follows
		if followed {
			lasted = between(t.began, c.terms[i+1].began-1)
		}
		// The new owners of a move may have begun the next term before any owner whose tails are here.
		mayHaveMoved := t.epoch.Moving(c.partition) && !c.wasGivenUp(t, c.terms[i+1:])
		if mayHaveMoved || (hasNext && !followed) {
			lasted = intersection(lasted, c.stillIn(t, assumed))
		}
		complete = union(complete, intersection(noneMissing, lasted))
	}
	return complete, counting
}

// wasGivenUp reports whether the later terms show that the move of t has ended without effect. They may first go on
// with the same move, and its new owners may finish it there before any old owner has heard of such a term.
func (c *class) wasGivenUp(t *term, later []term) bool {
	from, to := c.ownerUIDs(t.epoch, t.epoch.Ring), c.ownerUIDs(t.epoch, t.epoch.Target())
	for _, next := range later {
		if !next.follows || !slices.Equal(from, c.ownerUIDs(next.epoch, next.epoch.Ring)) {
			return false
		}
		if !slices.Equal(to, c.ownerUIDs(next.epoch, next.epoch.Target())) {
			return true
		}
	}
	return false
}

// ownerUIDs gives the owners in one of an epoch's rings, sorted.
func (c *class) ownerUIDs(e *topology.Epoch, r *ring.Ring) (uids []uint64) {
	for _, owner := range r.Owners(c.partition) {
		uids = append(uids, e.Members[owner].UID)
	}
	slices.Sort(uids)
	return uids
}

// byQuorum gives the times for which so many owners have archived that every quorum includes one of them.
func (c *class) byQuorum(r *ring.Ring, archived map[int32]Spans) Spans {
	var all []Spans
	for _, owners := range restore.Quorums(r, c.partition) {
		var each []Spans
		for _, owner := range owners {
			each = append(each, archived[owner])
		}
		all = append(all, atLeast(ReadQuorum(len(owners)), each...))
	}
	return intersection(all...)
}

// ReadQuorum is how many of n owners have every write of a majority between them.
func ReadQuorum(n int) int { return n - replica.Majority(n) + 1 }

// stillIn gives the times at which enough of a term's new owners have not left it. The old owners of a move may not
// know that it has ended.
func (c *class) stillIn(t *term, assumed assumption) Spans {
	in := map[int32]Spans{}
	for _, owner := range t.epoch.Target().Owners(c.partition) {
		var last int64
		for _, ch := range c.chains[t.epoch.Members[owner].UID] {
			if ch.marks[0].Epoch < t.next {
				last = max(last, min(c.reach(ch, assumed), ch.entered(t.next)))
			}
		}
		in[owner] = between(0, last)
	}
	return c.byQuorum(t.epoch.Target(), in)
}

// reach is the last time of a chain.
func (h *History) reach(ch *chain, assumed assumption) int64 {
	if ch.last.Closed && assumed == asClosed && ch.last == h.LastTail(ch.last.UID) {
		return never
	}
	if ch.last.Idle && assumed != asUploaded && ch.last == h.LastTail(ch.last.UID) {
		return ch.last.Through + (Heartbeat + time.Minute).Milliseconds()
	}
	return ch.last.Through
}

// archivedBy gives the times at which the archive has all that an owner held above the base's horizon, and those
// at which it has at least all that the owner had logged in the term.
func (c *class) archivedBy(uid uint64, t *term, b *base, assumed assumption) (held, logged Spans) {
	type since struct{ held, logged int64 }
	chains, wasIn := c.chains[uid], false
	all := make([]since, len(chains))
	for i, ch := range chains {
		s, entered := since{never, never}, ch.entered(t.first)
		if ch.marks[0].Epoch < t.first && !wasIn { // an older copy of a directory enters a term for the second time
			s.logged = 0
		}
		if entered < Millis(b.horizon) {
			s.held = ch.first.From
		}
		wasIn = wasIn || entered < never
		within := func(u *Upload) bool {
			return u.Stream == ch.first.Stream && ch.first.From <= u.From && u.Through <= ch.last.Through && t.first <= u.Epoch && u.Epoch < t.next
		}
		if b.upload != nil && within(b.upload) {
			s.held = min(s.held, b.ended)
		}
		for _, u := range c.patches {
			if !within(u) {
				continue
			}
			x := u.extent(c.partition)
			if x.Horizon <= b.horizon {
				s.held = min(s.held, u.Through)
			}
			for j, before := range chains[:i] {
				if x.Bridges && before.first.Stream == u.GapStream && before.first.From <= u.GapFrom && u.GapFrom <= before.last.Through {
					s = since{min(s.held, max(all[j].held, u.Through)), min(s.logged, max(all[j].logged, u.Through))}
				}
			}
		}
		through := c.reach(ch, assumed)
		if ch.entered(t.next) < never { // the owner has left the term, and logs nothing more of it
			through = never
		}
		all[i], held, logged = s, union(held, between(s.held, through)), union(logged, between(min(s.held, s.logged), through))
	}
	return held, logged
}

// sources are the tails and patches that may have records of the class above a base, up to a time. They include
// those of owners that do not count, which may have writes that were made below a quorum.
func (c *class) sources(b *base, at int64) (found []source) {
	holders := map[uint64]bool{}
	for _, t := range c.terms {
		for _, i := range t.epoch.Holders(c.partition) {
			holders[t.epoch.Members[i].UID] = true
		}
		if t.forced && t.next <= b.epoch {
			clear(holders)
		}
	}
	for _, u := range slices.Concat(c.Tails, c.patches) {
		if holders[u.UID] && u.mayCount(b.horizon, at) {
			found = append(found, source{u, at})
		}
	}
	return found
}

// mayCount reports whether a tail or patch may have records above a horizon that were logged by a time.
func (u *Upload) mayCount(horizon uint64, at int64) bool {
	return u.Highest > horizon && u.From <= at && (u.Kind == Tail || u.Through <= at)
}
