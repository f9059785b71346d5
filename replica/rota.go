package replica

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// These constants pace anti-entropy exchanges.
const (
	// exchangeInterval is the time between two exchanges of one node, whatever the
	// number of its peers.
	exchangeInterval = 5 * time.Second
	// verifyInterval is the interval between full comparisons with each peer, which
	// include data behind the horizon. The time of the last one is not stored, so the
	// first after a start is drawn from the whole interval. The average rate then holds
	// even if the node restarts often.
	verifyInterval = 24 * time.Hour
	// recordsPerSecond limits the average read rate of exchanges, except after a call of Hurry.
	recordsPerSecond = 50_000
	// exchangeRetryDelay is the wait after a failure with one peer.
	exchangeRetryDelay = 10 * time.Second
	// repairRetryDelay is the delay before a failed repair is retried with the same peer. It keeps a failing repair
	// from starving routine exchanges.
	repairRetryDelay = 20 * time.Second
	// maxConsecutiveRepairs limits how many turns in a row go to repair requests, because new requests may keep
	// arriving.
	maxConsecutiveRepairs = 4
	// maxDeferrals is how many times in a row a routine exchange with one peer may be deferred.
	maxDeferrals = 12
)

// An ExchangeWork describes the next anti-entropy exchange with a peer. It starts at token From and extends as far
// as one comparison can.
type ExchangeWork struct {
	Peer uint64
	// Routine is set if all shared partitions are compared. Otherwise only Partitions are.
	Routine bool
	From    uint64
	// Partitions lists the partitions that need repair, in ascending order.
	Partitions []uint32
	// Whole also compares data behind the horizon, to verify it. Missed writes do not
	// need this: an owner merges with all others before it records a horizon.
	Whole bool
}

// A Rota schedules anti-entropy: it picks the next peer and what to compare. Most turns go to partitions that need
// repair because they are known to have missed writes. The other turns compare data above the horizon with the
// least recently visited peer. A Rota reads no clock and holds no data.
//
// Partitions that need repair are compared in ascending passes, called walks. A repair request that arrives during
// a walk waits for the next walk, so every walk finishes.
//
// Deprecated: Nodes do not use it. It stays for programs that were written against earlier versions.
type Rota struct {
	rng                *rand.Rand
	nextExchangeAt     time.Time
	consecutiveRepairs int
	// urgentWalks is the number of remaining walks that run without pauses. See Hurry.
	urgentWalks int
	peers       map[uint64]*rotaPeer
}

type rotaPeer struct {
	uid           uint64
	lastRoutineAt time.Time
	// nextVerifyAt is when the next full comparison is due.
	nextVerifyAt time.Time
	// retryAt is the earliest time for another exchange after a failure.
	retryAt       time.Time
	lastAttemptAt time.Time
	// resumeToken is where an unfinished routine exchange continues.
	resumeToken uint64
	// repairRetryAt is the earliest time for another repair after a failed repair.
	repairRetryAt time.Time
	// deferrals counts how many times in a row the routine exchange was deferred.
	deferrals int
	// nextWalk holds the partitions for the next walk, mapped to true if they need a full comparison. walk holds the
	// remaining partitions of the current walk in ascending order, and walked is the token at which it continues.
	nextWalk             map[uint32]bool
	walk                 []uint32
	walkIsFullComparison bool
	walkToken            uint64
}

// NewRota returns the schedule for a node that starts now. The generator rng must be seeded differently at each
// start.
//
// Deprecated: See [Rota].
func NewRota(now time.Time, rng *rand.Rand) *Rota {
	return &Rota{rng: rng, nextExchangeAt: now.Add(exchangeInterval), peers: map[uint64]*rotaPeer{}}
}

func (r *Rota) getOrAddPeer(uid uint64) *rotaPeer {
	p := r.peers[uid]
	if p == nil {
		p = &rotaPeer{uid: uid, nextWalk: map[uint32]bool{}}
		r.peers[uid] = p
	}
	return p
}

// Need schedules a repair of the partition with each of the given peers, which are its other owners.
func (r *Rota) Need(partition uint32, peers []uint64) {
	for _, uid := range peers {
		if p := r.getOrAddPeer(uid); !p.nextWalk[partition] {
			p.nextWalk[partition] = false
		}
	}
}

// Keep forgets the peers that no longer share a partition with this node. It returns the partitions that were
// waiting to be compared with them.
func (r *Rota) Keep(sharesPartition func(peer uint64) bool) (droppedPartitions []uint32) {
	for uid, p := range r.peers {
		if !sharesPartition(uid) {
			droppedPartitions = slices.AppendSeq(append(droppedPartitions, p.walk...), maps.Keys(p.nextWalk))
			delete(r.peers, uid)
		}
	}
	slices.Sort(droppedPartitions)
	return slices.Compact(droppedPartitions)
}

// KeepShared drops pending work on partitions that a peer no longer shares with this
// node, and returns those partitions. shared lists a peer's shared partitions,
// ascending.
func (r *Rota) KeepShared(shared func(peer uint64) []uint32) (droppedPartitions []uint32) {
	for uid, p := range r.peers {
		both := shared(uid)
		apart := func(partition uint32) bool {
			if containsPartition(both, partition) {
				return false
			}
			droppedPartitions = append(droppedPartitions, partition)
			return true
		}
		p.walk = slices.DeleteFunc(p.walk, apart)
		maps.DeleteFunc(p.nextWalk, func(partition uint32, _ bool) bool { return apart(partition) })
		if len(both) == 0 {
			delete(r.peers, uid)
		}
	}
	slices.Sort(droppedPartitions)
	return slices.Compact(droppedPartitions)
}

// Hurry makes pending repairs start now and run back to back, ignoring earlier failures. It is for a node that
// cannot serve until the repairs finish.
func (r *Rota) Hurry(now time.Time, peerCount int) {
	r.nextExchangeAt = now
	r.urgentWalks = peerCount
	for _, p := range r.peers {
		p.retryAt = time.Time{}
		p.repairRetryAt = time.Time{}
	}
}

// Hurries reports whether the walks that Hurry has asked for are still under way.
func (r *Rota) Hurries() bool { return r.urgentWalks > 0 }

// Turn returns the earliest time for the next exchange.
func (r *Rota) Turn() time.Time { return r.nextExchangeAt }

// Next returns the next exchange to run with one of the peers in alive, which must share partitions with this node.
// When a full comparison with a peer is due, it calls shared to list the partitions.
func (r *Rota) Next(now time.Time, livePeers []uint64, shared func(peer uint64) []uint32) (w ExchangeWork, ok bool) {
	if now.Before(r.nextExchangeAt) {
		return w, false
	}
	r.nextExchangeAt = now.Add(exchangeInterval)
	livePeers = slices.Sorted(slices.Values(livePeers))
	var best, inNeed *rotaPeer
	for _, uid := range livePeers {
		p := r.getOrAddPeer(uid)
		if p.nextVerifyAt.IsZero() {
			p.nextVerifyAt = now.Add(time.Duration(r.rng.Int64N(int64(verifyInterval))))
		}
		if now.Before(p.retryAt) {
			continue
		}
		if !now.Before(p.nextVerifyAt) {
			p.nextVerifyAt = now.Add(verifyInterval)
			for _, partition := range shared(uid) {
				p.nextWalk[partition] = true
			}
		}
		if best == nil || p.lastRoutineAt.Before(best.lastRoutineAt) {
			best = p
			w = ExchangeWork{Peer: uid, Routine: true, From: p.resumeToken}
		}
		if len(p.walk)+len(p.nextWalk) > 0 && !now.Before(p.repairRetryAt) && (inNeed == nil || p.lastAttemptAt.Before(inNeed.lastAttemptAt)) {
			inNeed = p
		}
	}
	switch {
	case best == nil:
		return w, false
	case inNeed != nil && (r.consecutiveRepairs < maxConsecutiveRepairs || r.urgentWalks > 0):
		best = inNeed
		w = inNeed.nextRepairWork()
		r.consecutiveRepairs++
	default:
		r.consecutiveRepairs = 0
		r.urgentWalks = 0
	}
	best.lastAttemptAt = now
	return w, true
}

// nextRepairWork returns the next step of the current walk, starting a new walk if necessary.
func (p *rotaPeer) nextRepairWork() ExchangeWork {
	if len(p.walk) == 0 {
		p.walk = slices.Sorted(maps.Keys(p.nextWalk))
		p.walkToken = 0
		p.walkIsFullComparison = false
		for _, whole := range p.nextWalk {
			p.walkIsFullComparison = p.walkIsFullComparison || whole
		}
		clear(p.nextWalk)
	}
	return ExchangeWork{Peer: p.uid, From: p.walkToken, Partitions: slices.Clone(p.walk), Whole: p.walkIsFullComparison}
}

// deferOmittedPartitions defers the partitions that were omitted from w to the next walk.
func (p *rotaPeer) deferOmittedPartitions(w ExchangeWork) {
	for _, partition := range p.walk {
		if !containsPartition(w.Partitions, partition) {
			p.nextWalk[partition] = p.nextWalk[partition] || w.Whole
		}
	}
	p.walk = slices.Clone(w.Partitions)
}

// Done records that w was completed up to token end and read the given number of records. The flag last means that
// end is the highest token. The ascending list compared holds the partitions of w that lie wholly at or below end.
// The caller may have removed partitions from w to defer them to the next walk. Done returns the partitions that
// need no further comparison with any peer.
func (r *Rota) Done(now time.Time, w ExchangeWork, compared []uint32, isLast bool, endToken uint64, records int) (repaired []uint32) {
	p := r.peers[w.Peer]
	reading := time.Duration(records) * time.Second / recordsPerSecond
	if r.urgentWalks > 0 && !w.Whole {
		reading = 0
	}
	p.retryAt = time.Time{}
	r.nextExchangeAt = laterTime(r.nextExchangeAt, now.Add(reading))
	if w.Routine {
		if !isLast {
			p.resumeToken = endToken + 1
			r.nextExchangeAt = now.Add(reading)
			return nil
		}
		p.lastRoutineAt = now
		p.resumeToken = 0
		p.deferrals = 0
		return nil
	}
	p.deferOmittedPartitions(w)
	p.walk = slices.DeleteFunc(p.walk, func(partition uint32) bool { return containsPartition(compared, partition) })
	p.walkToken = endToken + 1
	if len(p.walk) > 0 {
		// The walk is unfinished, so continue as soon as the read rate allows.
		r.nextExchangeAt = now.Add(reading)
	} else if r.urgentWalks > 0 {
		r.nextExchangeAt = now.Add(reading)
		r.urgentWalks = r.urgentWalks - 1
	}
	for _, partition := range compared {
		if !r.needsRepair(partition) {
			repaired = append(repaired, partition)
		}
	}
	return repaired
}

// needsRepair reports whether the partition still has to be compared with some peer.
func (r *Rota) needsRepair(partition uint32) bool {
	for _, p := range r.peers {
		if _, next := p.nextWalk[partition]; next || containsPartition(p.walk, partition) {
			return true
		}
	}
	return false
}

// PutOff defers routine work with a peer until the other peers have had their turns. After maxDeferrals deferrals
// in a row it returns false, and the work must be done now.
func (r *Rota) PutOff(now time.Time, w ExchangeWork) bool {
	p := r.peers[w.Peer]
	if p.deferrals == maxDeferrals {
		return false
	}
	p.deferrals++
	p.lastRoutineAt = now
	return true
}

// Failed records that w was not done. As with Done, partitions may have been removed
// from it.
func (r *Rota) Failed(now time.Time, w ExchangeWork) {
	p := r.peers[w.Peer]
	p.retryAt = now.Add(exchangeRetryDelay)
	if !w.Routine {
		p.deferOmittedPartitions(w)
		p.repairRetryAt = now.Add(repairRetryDelay)
	}
}

func laterTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// containsPartition reports whether the sorted list contains partition.
func containsPartition(list []uint32, partition uint32) bool {
	_, ok := slices.BinarySearch(list, partition)
	return ok
}
