package replica

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// These constants pace anti-entropy exchanges.
const (
	// exchangeInterval is how often a node starts an anti-entropy exchange, regardless of how many peers it has.
	exchangeInterval = 5 * time.Second
	// verifyInterval is the interval between full comparisons with each peer, which include data older than the
	// tombstone GC horizon. The schedule is not persisted. After a restart, the first comparison happens at a
	// random time within the interval, so that frequent restarts do not change the average rate.
	verifyInterval = 24 * time.Hour
	// recordsPerSecond limits how fast anti-entropy reads records on average. Urgent repairs are exempt; see Hurry.
	recordsPerSecond = 50_000
	// exchangeRetryDelay is how long a peer is skipped after an exchange with it has failed.
	exchangeRetryDelay = 10 * time.Second
	// repairRetryDelay is the delay before a failed repair is retried with the same peer. It leaves time for
	// periodic anti-entropy while a repair keeps failing.
	repairRetryDelay = 20 * time.Second
	// maxConsecutiveRepairs limits how many requested repairs run in a row, so that a stream of requests cannot
	// starve routine anti-entropy.
	maxConsecutiveRepairs = 4
	// maxDeferrals is how many times in a row the periodic anti-entropy exchange with one peer may be postponed.
	maxDeferrals = 12
)

// An ExchangeWork describes the next anti-entropy exchange with a peer. The exchange starts at the token From, and
// covers as much of the ring as the two nodes can compare at once.
type ExchangeWork struct {
	Peer uint64
	// Routine is set for a periodic exchange, which compares all partitions shared with the peer. Other exchanges
	// repair only the listed Partitions.
	Routine bool
	From    uint64
	// Partitions lists the partitions that need repair, in ascending order.
	Partitions []uint32
	// Whole requests a comparison of all data, as an integrity check. Otherwise data older than the tombstone GC
	// horizon is skipped, because all owners are known to have received it.
	Whole bool
}

// A Rota schedules anti-entropy: it picks the next peer and what to compare. It gives most turns to partitions that
// are known to have missed writes. The other turns go to the least recently visited peer, and compare the data
// newer than the tombstone GC horizon. A Rota reads no clock and holds no data.
//
// Partitions that need repair are compared in passes, in ascending order. A repair request that arrives during a
// pass waits for the next pass, so that every pass finishes.
//
// Deprecated: Nodes do not use it. It stays for programs that were written against earlier versions.
type Rota struct {
	rng                *rand.Rand
	nextExchangeAt     time.Time
	consecutiveRepairs int
	// urgentPassesLeft is the number of repair passes that may still run without rate limiting.
	urgentPassesLeft int
	peers            map[uint64]*peerExchangeSchedule
}

type peerExchangeSchedule struct {
	uid           uint64
	lastRoutineAt time.Time
	// nextVerifyAt is when all data shared with the peer, however old, is next compared.
	nextVerifyAt time.Time
	// retryAt is the earliest time for another exchange after a failure.
	retryAt       time.Time
	lastAttemptAt time.Time
	// resumeToken is the ring position at which an unfinished periodic comparison with the peer continues.
	resumeToken uint64
	// repairRetryAt is the earliest time for another repair after a failed repair.
	repairRetryAt time.Time
	// deferrals counts how many times in a row the periodic exchange with the peer was postponed.
	deferrals int
	// nextPass holds the partitions for the next repair pass, mapped to true if they need a full comparison.
	nextPass map[uint32]bool
	// currentPass holds the remaining partitions of the current repair pass, in ascending order.
	currentPass          []uint32
	walkIsFullComparison bool
	// passResumeToken is the ring position at which the current repair pass continues.
	passResumeToken uint64
}

// NewRota returns the schedule for a node that starts now. The generator rng must be seeded differently at each
// start.
//
// Deprecated: See [Rota].
func NewRota(now time.Time, rng *rand.Rand) *Rota {
	return &Rota{rng: rng, nextExchangeAt: now.Add(exchangeInterval), peers: map[uint64]*peerExchangeSchedule{}}
}

func (r *Rota) getOrAddPeer(uid uint64) *peerExchangeSchedule {
	p := r.peers[uid]
	if p == nil {
		p = &peerExchangeSchedule{uid: uid, nextPass: map[uint32]bool{}}
		r.peers[uid] = p
	}
	return p
}

// Need schedules a repair of the partition with each of the given peers, which are its other owners.
func (r *Rota) Need(partition uint32, peersToRepairWith []uint64) {
	for _, uid := range peersToRepairWith {
		if p := r.getOrAddPeer(uid); !p.nextPass[partition] {
			p.nextPass[partition] = false
		}
	}
}

// Keep forgets the peers that no longer share a partition with this node. It returns the partitions that were
// waiting to be compared with them.
func (r *Rota) Keep(sharesPartition func(peer uint64) bool) (droppedPartitions []uint32) {
	for uid, p := range r.peers {
		if !sharesPartition(uid) {
			droppedPartitions = slices.AppendSeq(append(droppedPartitions, p.currentPass...), maps.Keys(p.nextPass))
			delete(r.peers, uid)
		}
	}
	slices.Sort(droppedPartitions)
	return slices.Compact(droppedPartitions)
}

// KeepShared drops the pending repairs of partitions that a peer no longer shares with this node, and returns those
// partitions. The callback must return the partitions that are still shared with a peer, in ascending order.
func (r *Rota) KeepShared(partitionsSharedWith func(peer uint64) []uint32) (droppedPartitions []uint32) {
	for uid, p := range r.peers {
		both := partitionsSharedWith(uid)
		apart := func(partition uint32) bool {
			if containsPartition(both, partition) {
				return false
			}
			droppedPartitions = append(droppedPartitions, partition)
			return true
		}
		p.currentPass = slices.DeleteFunc(p.currentPass, apart)
		maps.DeleteFunc(p.nextPass, func(partition uint32, _ bool) bool { return apart(partition) })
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
	r.urgentPassesLeft = peerCount
	for _, p := range r.peers {
		p.retryAt = time.Time{}
		p.repairRetryAt = time.Time{}
	}
}

// Hurries reports whether the urgent repairs that Hurry started are still running.
func (r *Rota) Hurries() (hasUrgentRepairs bool) { return r.urgentPassesLeft > 0 }

// Turn returns the earliest time at which the next anti-entropy exchange may start.
func (r *Rota) Turn() (nextExchangeAt time.Time) { return r.nextExchangeAt }

// Next returns the next anti-entropy exchange to run with one of livePeers, or false if none is due. The callback
// must return the partitions that a peer shares with this node. Each of livePeers must share at least one.
func (r *Rota) Next(now time.Time, livePeers []uint64, partitionsSharedWith func(peer uint64) []uint32) (nextExchange ExchangeWork, ok bool) {
	if now.Before(r.nextExchangeAt) {
		return nextExchange, false
	}
	r.nextExchangeAt = now.Add(exchangeInterval)
	livePeers = slices.Sorted(slices.Values(livePeers))
	var best, inNeed *peerExchangeSchedule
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
			for _, partition := range partitionsSharedWith(uid) {
				p.nextPass[partition] = true
			}
		}
		if best == nil || p.lastRoutineAt.Before(best.lastRoutineAt) {
			best = p
			nextExchange = ExchangeWork{Peer: uid, Routine: true, From: p.resumeToken}
		}
		if len(p.currentPass)+len(p.nextPass) > 0 && !now.Before(p.repairRetryAt) &&
			(inNeed == nil || p.lastAttemptAt.Before(inNeed.lastAttemptAt)) {
			inNeed = p
		}
	}
	switch {
	case best == nil:
		return nextExchange, false
	case inNeed != nil && (r.consecutiveRepairs < maxConsecutiveRepairs || r.urgentPassesLeft > 0):
		best = inNeed
		nextExchange = inNeed.nextRepairWork()
		r.consecutiveRepairs++
	default:
		r.consecutiveRepairs = 0
		r.urgentPassesLeft = 0
	}
	best.lastAttemptAt = now
	return nextExchange, true
}

// nextRepairWork returns the next step of the current repair pass, and starts a new pass if necessary.
func (p *peerExchangeSchedule) nextRepairWork() ExchangeWork {
	if len(p.currentPass) == 0 {
		p.currentPass = slices.Sorted(maps.Keys(p.nextPass))
		p.passResumeToken = 0
		p.walkIsFullComparison = false
		for _, whole := range p.nextPass {
			p.walkIsFullComparison = p.walkIsFullComparison || whole
		}
		clear(p.nextPass)
	}
	return ExchangeWork{Peer: p.uid, From: p.passResumeToken, Partitions: slices.Clone(p.currentPass), Whole: p.walkIsFullComparison}
}

// deferOmittedPartitions postpones the repair of the partitions that the caller has removed from w.Partitions. They
// move from the current repair pass to the next.
func (p *peerExchangeSchedule) deferOmittedPartitions(w ExchangeWork) {
	for _, partition := range p.currentPass {
		if !containsPartition(w.Partitions, partition) {
			p.nextPass[partition] = p.nextPass[partition] || w.Whole
		}
	}
	p.currentPass = slices.Clone(w.Partitions)
}

// Done records that the anti-entropy exchange w has finished, and returns the partitions that need no further
// repair with any peer.
//
// The exchange stopped at endToken. The argument named compared holds the partitions that the exchange fully
// covered, in ascending order. Partitions that the caller has removed from w.Partitions are repaired later.
func (r *Rota) Done(
	now time.Time, w ExchangeWork, comparedPartitions []uint32, reachedRingEnd bool, endToken uint64, recordsRead int,
) (repaired []uint32) {
	p := r.peers[w.Peer]
	reading := time.Duration(recordsRead) * time.Second / recordsPerSecond
	if r.urgentPassesLeft > 0 && !w.Whole {
		reading = 0
	}
	p.retryAt = time.Time{}
	r.nextExchangeAt = laterTime(r.nextExchangeAt, now.Add(reading))
	if w.Routine {
		if !reachedRingEnd {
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
	p.currentPass = slices.DeleteFunc(p.currentPass, func(partition uint32) bool { return containsPartition(comparedPartitions, partition) })
	p.passResumeToken = endToken + 1
	if len(p.currentPass) > 0 {
		// The repair pass is unfinished, so continue as soon as the read rate limit allows.
		r.nextExchangeAt = now.Add(reading)
	} else if r.urgentPassesLeft > 0 {
		r.nextExchangeAt = now.Add(reading)
		r.urgentPassesLeft = r.urgentPassesLeft - 1
	}
	for _, partition := range comparedPartitions {
		if !r.needsRepair(partition) {
			repaired = append(repaired, partition)
		}
	}
	return repaired
}

// needsRepair reports whether the partition still has to be compared with some peer.
func (r *Rota) needsRepair(partition uint32) bool {
	for _, p := range r.peers {
		if _, next := p.nextPass[partition]; next || containsPartition(p.currentPass, partition) {
			return true
		}
	}
	return false
}

// PutOff postpones the periodic comparison with w.Peer until the other peers have had their turns. After
// maxDeferrals postponements in a row it returns false, and the comparison must run now.
func (r *Rota) PutOff(now time.Time, w ExchangeWork) (deferred bool) {
	p := r.peers[w.Peer]
	if p.deferrals == maxDeferrals {
		return false
	}
	p.deferrals++
	p.lastRoutineAt = now
	return true
}

// Failed records that the exchange w has failed, and schedules a retry. To keep some partitions out of the retry,
// remove them from w.Partitions first. They are then repaired after the others.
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
