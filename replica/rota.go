package replica

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// Pace of exchanges.
const (
	// exchangeEvery is the time between two exchanges of one node, whatever the
	// number of its peers.
	exchangeEvery = 5 * time.Second
	// verifyEvery is the interval between full comparisons with each peer, which
	// include data behind the horizon. The time of the last one is not stored, so the
	// first after a start is drawn from the whole interval. The average rate then holds
	// even if the node restarts often.
	verifyEvery = 24 * time.Hour
	// recordsPerSecond bounds what exchanges read, on average, unless they are in a Hurry.
	recordsPerSecond = 50_000
	// retryExchange is the wait after a failure with one peer.
	retryExchange = 10 * time.Second
	// retryNeed is the wait before partitions in need are retried with one peer. It
	// leaves time for routine exchanges, which a failing need must not starve.
	retryNeed = 20 * time.Second
	// walksInRow limits consecutive turns that are not routine, since new needs may
	// keep arriving.
	walksInRow = 4
	// maxPutOff is how often in a row a routine exchange with one peer is put off.
	maxPutOff = 12
)

// An ExchangeWork is the next piece for one peer: from token From on, as far as one
// comparison reaches.
type ExchangeWork struct {
	Peer uint64
	// Routine takes all partitions that both own; else Partitions are in need, or to be verified.
	Routine    bool
	From       uint64
	Partitions []uint32 // ascending
	// Whole also compares data behind the horizon, to verify it. Missed writes do not
	// need this: an owner merges with all others before it records a horizon.
	Whole bool
}

// A Rota schedules anti-entropy: it picks the next peer and what to compare. Partitions
// in need, which are known to have missed writes, get most turns. While there are none, the
// daily comparison of all data gets these. The other turns compare data above the horizon with
// the least recently visited peer. It reads no clock and holds no data.
type Rota struct {
	draw  *rand.Rand
	turn  time.Time // the next exchange is not before
	walks int       // turns in a row that were not routine
	hurry int       // walks that follow each other without a pause: see Hurry
	peers map[uint64]*rotaPeer
}

type rotaPeer struct {
	uid    uint64
	last   time.Time // the last routine exchange
	verify time.Time // when everything is due
	after  time.Time // not before, after a failure
	tried  time.Time // the last exchange of any kind
	from   uint64    // where a routine exchange that was cut goes on
	putOff int       // turns in a row that a routine exchange was put off
	// The daily comparison may take days, so needs have a walk of their own.
	needs, whole walk
}

// A walk compares partitions in ascending passes. One that is added during a pass waits for the
// next, so every pass finishes.
type walk struct {
	next   map[uint32]bool // for the next pass
	left   []uint32        // of this pass, ascending
	from   uint64          // the token at which it goes on
	balked time.Time       // it does not go on before
}

// NewRota returns the rota of a node that starts now. draw must be seeded differently
// at each start.
func NewRota(now time.Time, draw *rand.Rand) *Rota {
	return &Rota{draw: draw, turn: now.Add(exchangeEvery), peers: map[uint64]*rotaPeer{}}
}

func (r *Rota) peer(uid uint64) *rotaPeer {
	p := r.peers[uid]
	if p == nil {
		p = &rotaPeer{uid: uid, needs: walk{next: map[uint32]bool{}}, whole: walk{next: map[uint32]bool{}}}
		r.peers[uid] = p
	}
	return p
}

// Need has a partition compared with each of these peers, its other owners.
func (r *Rota) Need(partition uint32, peers []uint64) {
	for _, uid := range peers {
		r.peer(uid).needs.next[partition] = true
	}
}

// Keep forgets the peers that own nothing with this node any more. It gives the
// partitions that were to be compared with them.
func (r *Rota) Keep(owners func(peer uint64) bool) (partitions []uint32) {
	for uid, p := range r.peers {
		if !owners(uid) {
			partitions = slices.AppendSeq(append(partitions, p.needs.left...), maps.Keys(p.needs.next))
			delete(r.peers, uid)
		}
	}
	slices.Sort(partitions)
	return slices.Compact(partitions)
}

// KeepShared drops pending work on partitions that a peer no longer shares with this
// node, and returns those of them that are in need. shared lists a peer's shared
// partitions, ascending.
func (r *Rota) KeepShared(shared func(peer uint64) []uint32) (partitions []uint32) {
	for uid, p := range r.peers {
		both := shared(uid)
		partitions = append(partitions, p.needs.keep(both)...)
		p.whole.keep(both)
		if len(both) == 0 {
			delete(r.peers, uid)
		}
	}
	slices.Sort(partitions)
	return slices.Compact(partitions)
}

// Hurry has the partitions in need compared with one peer right after another, from now on and
// whatever has failed before. It is for a node that serves nobody until they are.
func (r *Rota) Hurry(now time.Time, peers int) {
	r.turn, r.hurry = now, peers
	for _, p := range r.peers {
		p.after, p.needs.balked = time.Time{}, time.Time{}
	}
}

// Hurries reports whether the walks that Hurry has asked for are still under way.
func (r *Rota) Hurries() bool { return r.hurry > 0 }

// Turn is when the next exchange may begin.
func (r *Rota) Turn() time.Time { return r.turn }

// Next gives the next piece of work with one of the peers that are alive and share
// partitions with this node. When everything is due to be verified with a peer,
// shared gives the partitions.
func (r *Rota) Next(now time.Time, alive []uint64, shared func(peer uint64) []uint32) (w ExchangeWork, ok bool) {
	if now.Before(r.turn) {
		return w, false
	}
	r.turn = now.Add(exchangeEvery)
	alive = slices.Sorted(slices.Values(alive))
	var best, inNeed, toVerify *rotaPeer
	for _, uid := range alive {
		p := r.peer(uid)
		if p.verify.IsZero() {
			p.verify = now.Add(time.Duration(r.draw.Int64N(int64(verifyEvery))))
		}
		if now.Before(p.after) {
			continue
		}
		if !now.Before(p.verify) {
			p.verify = now.Add(verifyEvery)
			for _, partition := range shared(uid) {
				p.whole.next[partition] = true
			}
		}
		if best == nil || p.last.Before(best.last) {
			best, w = p, ExchangeWork{Peer: uid, Routine: true, From: p.from}
		}
		if p.needs.due(now) && (inNeed == nil || p.tried.Before(inNeed.tried)) {
			inNeed = p
		}
		if p.whole.due(now) && (toVerify == nil || p.tried.Before(toVerify.tried)) {
			toVerify = p
		}
	}
	switch {
	case best == nil:
		return w, false
	case inNeed != nil && (r.walks < walksInRow || r.hurry > 0):
		best, w = inNeed, inNeed.needs.step(ExchangeWork{Peer: inNeed.uid})
		r.walks++
	case toVerify != nil && r.walks < walksInRow:
		best, w = toVerify, toVerify.whole.step(ExchangeWork{Peer: toVerify.uid, Whole: true})
		r.walks, r.hurry = r.walks+1, 0
	default:
		r.walks, r.hurry = 0, 0
	}
	best.tried = now
	return w, true
}

// walkOf is the walk that w is a step of.
func (p *rotaPeer) walkOf(w ExchangeWork) *walk {
	if w.Whole {
		return &p.whole
	}
	return &p.needs
}

func (k *walk) due(now time.Time) bool { return len(k.left)+len(k.next) > 0 && !now.Before(k.balked) }

// step fills in the next step of this pass, or of a new one.
func (k *walk) step(w ExchangeWork) ExchangeWork {
	if len(k.left) == 0 {
		k.left, k.from = slices.Sorted(maps.Keys(k.next)), 0
		clear(k.next)
	}
	w.From, w.Partitions = k.from, slices.Clone(k.left)
	return w
}

// leave defers the partitions that were omitted from w to the next pass.
func (k *walk) leave(w ExchangeWork) {
	for _, partition := range k.left {
		if !has(w.Partitions, partition) {
			k.next[partition] = true
		}
	}
	k.left = slices.Clone(w.Partitions)
}

// keep drops all but the given partitions, which ascend, and returns those that it has dropped.
func (k *walk) keep(partitions []uint32) (dropped []uint32) {
	apart := func(partition uint32) bool {
		if has(partitions, partition) {
			return false
		}
		dropped = append(dropped, partition)
		return true
	}
	k.left = slices.DeleteFunc(k.left, apart)
	maps.DeleteFunc(k.next, func(partition uint32, _ bool) bool { return apart(partition) })
	return dropped
}

// Done records that w was completed up to token end, reading that many records; last
// says that end is the highest token. compared lists the partitions of w that lie
// wholly at or below end, ascending; the caller may have removed some to defer them to
// the next pass. Done returns the partitions in need that need no further comparison with
// any peer.
func (r *Rota) Done(now time.Time, w ExchangeWork, compared []uint32, last bool, end uint64, records int) (settled []uint32) {
	p := r.peers[w.Peer]
	reading := time.Duration(records) * time.Second / recordsPerSecond
	if r.hurry > 0 && !w.Whole {
		reading = 0
	}
	p.after = time.Time{}
	r.turn = later(r.turn, now.Add(reading))
	if w.Routine {
		if !last {
			p.from = end + 1
			r.turn = now.Add(reading)
			return nil
		}
		p.last, p.from, p.putOff = now, 0, 0
		return nil
	}
	k := p.walkOf(w)
	k.leave(w)
	k.left, k.from = slices.DeleteFunc(k.left, func(partition uint32) bool { return has(compared, partition) }), end+1
	if len(k.left) > 0 {
		r.turn = now.Add(reading) // there is more
	} else if r.hurry > 0 {
		r.turn, r.hurry = now.Add(reading), r.hurry-1
	}
	if w.Whole {
		return nil
	}
	for _, partition := range compared {
		if !r.inNeed(partition) {
			settled = append(settled, partition)
		}
	}
	return settled
}

// inNeed reports whether a partition has to be compared with anybody still.
func (r *Rota) inNeed(partition uint32) bool {
	for _, p := range r.peers {
		if p.needs.next[partition] || has(p.needs.left, partition) {
			return true
		}
	}
	return false
}

// PutOff defers routine work with a peer until the other peers have had their turns.
// After maxPutOff deferrals in a row it reports false: the work must be done now.
func (r *Rota) PutOff(now time.Time, w ExchangeWork) bool {
	p := r.peers[w.Peer]
	if p.putOff == maxPutOff {
		return false
	}
	p.putOff++
	p.last = now
	return true
}

// Failed records that w was not done. As with Done, partitions may have been removed
// from it.
func (r *Rota) Failed(now time.Time, w ExchangeWork) {
	p := r.peers[w.Peer]
	if !w.Whole { // that may fail for reasons of its own, and must not hold up the needs
		p.after = now.Add(retryExchange)
	}
	if !w.Routine {
		k := p.walkOf(w)
		k.leave(w)
		k.balked = now.Add(retryNeed)
	}
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// has reports whether an ascending list has a partition.
func has(list []uint32, partition uint32) bool {
	_, ok := slices.BinarySearch(list, partition)
	return ok
}
