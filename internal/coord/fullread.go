package coord

import (
	"errors"
	"math/bits"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Volumes never fill at the same instant, so the last owner with room may take writes that then fail. A read that finds
// such a record cannot write it back. It asks a quorum without that owner, which is as good as any other. If there
// is none it takes a ballot, whose seal a full volume accepts. That comes second, since it uses the room that is kept
// for deletes (rule: refused-write-back).

// loneCopies is what a read knows of records that the other owners have refused.
type loneCopies struct {
	holders dispute // by UID; the next attempt leaves them out
	needed  bool    // an attempt without them has failed
}

// avoid notes the owners that hold a refused record, and reports whether another attempt can do without them.
func (l *loneCopies) avoid(targets []cluster.Target, need replica.Need, holders uint64) bool {
	known := among(targets, l.holders)
	l.holders = uidsOf(targets, known|holders)
	someAreNew := holders&^known != 0
	if someAreNew && !l.needed && l.holders.shunned(targets, need) != nil {
		return true
	}
	l.holders = nil
	return false
}

// A detour is one attempt of a read without the full owners, of which one lacks the record. The owners with room mostly have
// it, and a write-back could wait for their syncs at every read.
type detour struct {
	full  dispute // by UID; nil unless the next attempt is that one
	taken bool
}

// take reports whether the next attempt is the detour. That needs enough owners with room.
func (d *detour) take(targets []cluster.Target, need replica.Need, holders uint64) bool {
	full := where(targets, func(t cluster.Target) bool { return t.Full })
	if d.taken || full&^holders == 0 || !need.Possible(full|betterAvoided(targets, need), len(targets)) {
		return false
	}
	d.full = uidsOf(targets, full)
	d.taken = true
	return true
}

// end follows each attempt, and reports whether that was the detour.
func (d *detour) end() bool {
	was := d.full != nil
	d.full = nil
	return was
}

// isRefusal reports whether a write-back has failed because owners take no values.
func isRefusal(err error, f *Failure) bool {
	refuses := func(r ReplicaError) bool { return errs.Is(r.Err, errs.NoSpace, errs.ReadOnly) }
	return err == errs.Partial && slices.ContainsFunc(f.Replicas, refuses)
}

// sealIfFull ends a read whose write-back was refused with a ballot, if that can help. Otherwise it gives the refusal.
func (c *Coordinator) sealIfFull(f *Failure, out *readResult, refusal error) (readStep, error) {
	isFull := func(r ReplicaError) bool { return errors.Is(r.Err, errs.NoSpace) }
	if !slices.ContainsFunc(f.Replicas, isFull) || !c.store.Place().Strong() {
		return stepFail, refusal
	}
	limit := leastSealBytes + min(int64(c.store.Engine().Metrics().HotBytes)/sealShare, mostSealBytes)
	allowed := c.sealRoom.take(c.cluster.View().FullSince, int64(len(f.Key)+len(out.Value)+sealOverhead), limit)
	if !allowed {
		return stepFail, refusal
	}
	// A level above a majority has promised what any one owner holds, which the ballot's majority may lack.
	out.mustBeSealed = f.Level != Quorum && f.Level != Strong
	return stepBallot, nil
}

const (
	// While volumes are full, one node's reads seal leastSealBytes, and one part in sealShare of what it stores, up to
	// mostSealBytes. An engine keeps about a twentieth of its tables free for deletes.
	leastSealBytes, sealShare, mostSealBytes = 128 << 10, 256, 32 << 20
	// sealOverhead is about what a seal takes beside its key and value.
	sealOverhead = 100
)

// A sealRoom counts the seals that reads have put on full volumes. If an owner is down and a full one has missed
// much, reads would otherwise copy all of that to it, until it could not log the deletes that make room.
type sealRoom struct {
	sync.Mutex
	fullSince time.Time // see cluster.View
	bytes     int64
}

// take counts a seal, unless the limit has been reached since the volumes became full.
func (r *sealRoom) take(fullSince time.Time, bytes, limit int64) bool {
	r.Lock()
	defer r.Unlock()
	if !fullSince.Equal(r.fullSince) {
		r.fullSince = fullSince
		r.bytes = 0
	}
	if r.bytes >= limit {
		return false
	}
	r.bytes += bytes
	return true
}

// withAllThatAreUp gives a need that takes the answer of each target that is up, beside what need takes.
func withAllThatAreUp(need replica.Need, targets []cluster.Target) replica.Need {
	var all, up uint64
	for i, t := range targets {
		all |= 1 << i
		if !t.Down {
			up |= 1 << i
		}
	}
	groups := slices.Clone(need.Groups)
	if len(groups) == 0 {
		groups = append(groups, replica.Group{Of: all, Count: need.Count})
	}
	return replica.Need{Groups: append(groups, replica.Group{Of: up, Count: bits.OnesCount64(up)})}
}

// includes reports whether a record adds nothing to a set.
func includes(set vclock.Set, record replica.Record) bool {
	other, err := record.Set()
	return err == nil && vclock.Join(set, other).Equal(set)
}
