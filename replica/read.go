package replica

import (
	"bytes"
	"math/bits"

	"example.com/kvstore/vclock"
)

func countOwners(set uint64) int { return bits.OnesCount64(set) }

// readProgress is the part of a Read that says how much of the rest is in use.
type readProgress struct {
	need             Need
	owners           int
	answered, failed uint64
	holders, damaged uint64
	absent           uint64 // answered that they hold nothing
	merged           Record
	digests          uint64 // owners in answered that gave a digest; not in holders
}

// A Read is the quorum state of one read: a pure value that is told each
// owner's answer once and keeps their join.
//
// Invariant: holders are the owners whose answer is the Same as joined; every
// other owner in answered holds less.
type Read struct {
	readProgress
	horizons [MaxOwners]uint64 // horizons of the absent
	digested [MaxDigests]struct {
		owner int
		Record
	}
}

// MaxDigests bounds the digests of one read: a further one is a failure.
const MaxDigests = 16

// NewRead returns the state of a read that needs the answers need of owners
// replicas. There are at most MaxOwners, and enough for the need, which is not none.
func NewRead(need Need, owners int) Read {
	return Read{readProgress: readProgress{need: need, owners: owners}}
}

// Reset makes r a new read, at less cost than NewRead.
func (r *Read) Reset(need Need, owners int) {
	r.readProgress = readProgress{need: need, owners: owners}
}

// Answer notes what owner i holds. The record's Value is kept by reference. An
// answer that cannot be joined (damaged bytes) is a failure of that owner.
func (r *Read) Answer(i int, rec Record) {
	bit := uint64(1) << i
	if (r.answered|r.failed)&bit != 0 {
		return
	}
	if rec.Digest {
		n := countOwners(r.digests)
		if n == MaxDigests || rec.Causal != (len(rec.Value) == DigestBytes) {
			r.Fail(i)
			return
		}
		r.digested[n].owner = i
		r.digested[n].Record = rec
		r.digests |= bit
		r.answered |= bit
		return
	}
	merged, err := r.mergeAnswer(rec)
	if err != nil {
		r.Damaged(i)
		return
	}
	r.answered |= bit
	if r.answered&^r.digests == bit {
		r.merged = merged
		r.holders = bit
		return
	}
	if !merged.Same(r.merged) {
		r.holders = 0
	}
	r.merged = merged
	if merged.Same(rec) {
		r.holders |= bit
	}
}

// mergeAnswer is the join of an answer with those before it. Owners mostly agree, or one is behind
// the other, and then nothing is copied.
func (r *Read) mergeAnswer(rec Record) (Record, error) {
	if !rec.Causal || !r.merged.Causal {
		return Join(r.merged, rec)
	}
	value, err := vclock.JoinEncoded(r.merged.Value, rec.Value)
	switch {
	case err == nil && bytes.Equal(value, r.merged.Value):
		return r.merged, nil
	case err == nil && bytes.Equal(value, rec.Value):
		return rec, nil
	}
	return Join(r.merged, rec)
}

// Absent notes that owner i holds nothing, and the horizon that it has recorded:
// behind that, absent is as good as what says "nothing". See Record.Gone.
func (r *Read) Absent(i int, recorded uint64) {
	r.Answer(i, Record{})
	if r.answered>>i&1 == 1 {
		r.absent |= 1 << i
		r.horizons[i] = recorded
	}
}

// Horizon is the highest horizon of the owners that hold nothing, 0 when none does.
func (r *Read) Horizon() (top uint64) {
	for i := range r.owners {
		if r.absent>>i&1 == 1 {
			top = max(top, r.horizons[i])
		}
	}
	return top
}

// Disputed reports whether the join has a value that an owner lacks although it lies behind that
// owner's horizon. Unless that owner has lost it, the value was deleted and the delete purged: the
// answer with the value is older than that, or comes from an older copy of a directory.
func (r *Read) Disputed() bool {
	return r.absent != 0 && r.merged.Found() && r.merged.hasLiveValueBehind(r.Horizon())
}

// SpansRound reports whether the owners hold nothing, and have said so under different horizons. A
// delete may then have been purged between their answers, so that they were never true at one time.
func (r *Read) SpansRound() bool {
	if r.merged.Found() {
		return false
	}
	top := r.Horizon()
	for i := range r.owners {
		if r.absent>>i&1 == 1 && r.horizons[i] < top {
			return true
		}
	}
	return false
}

// upToDateOwners are the owners that hold the joined record, or have had it and forgotten it.
func (r *Read) upToDateOwners() uint64 {
	all := r.holders
	if r.absent&^all == 0 || !r.merged.Found() {
		return all
	}
	for i := range r.owners {
		if r.absent>>i&1 == 1 && r.merged.Gone(r.horizons[i]) {
			all |= 1 << i
		}
	}
	return all
}

// Fail notes that owner i will not answer.
func (r *Read) Fail(i int) {
	if r.answered>>i&1 == 0 {
		r.failed |= 1 << i
	}
}

// Damaged notes that owner i found its copy damaged: that is neither a value
// nor "absent" and counts for no quorum (I8).
func (r *Read) Damaged(i int) {
	r.Fail(i)
	r.damaged |= 1 << i & r.failed
}

// Possible reports whether the owners that have not failed are enough.
func (r *Read) Possible() bool { return r.need.Possible(r.failed, r.owners) }

// Verdict says what the answers so far amount to: Pending, Done or Impossible. As long
// as every owner that spoke found its copy damaged the others are waited for: whether
// any has a good one is part of the answer.
func (r *Read) Verdict() Verdict {
	switch {
	case r.need.Met(r.answered):
		return Done
	case r.damaged != 0 && r.damaged == r.answered|r.failed && !r.AllDamaged():
		return Pending
	case !r.need.Possible(r.failed, r.owners):
		return Impossible
	}
	return Pending
}

// Settle compares the digests with the join of the full answers. It reports false
// when some owner may hold what the join lacks: then the read must be made again
// without digests. Until it is called, owners that gave a digest count as holding
// less. A plain digest below a plain join is just a stale owner.
func (r *Read) Settle() bool {
	if r.digests == 0 {
		return true
	}
	if r.digests == r.answered {
		return false
	}
	sum := r.merged.AsSkeletonDigest()
	for n := range countOwners(r.digests) {
		d := &r.digested[n]
		switch {
		case sum.isStrippedCopyOf(d.Record):
			return false
		case d.Same(sum), d.isFullValueDigestOf(r.merged):
			r.holders |= 1 << d.owner
		case d.Causal || sum.Causal || sum.Dot.Less(d.Dot):
			return false
		}
	}
	return true
}

// isFullValueDigestOf reports whether r is what AsDigest makes of the causal record s, as owners up to version 0.5.0 answer.
func (r Record) isFullValueDigestOf(s Record) bool {
	return s.Causal && r.Dot == s.Dot && r.Same(s.AsDigest())
}

// Joined is the join of all full answers.
func (r *Read) Joined() Record { return r.merged }

// Answered is the number of owners that answered.
func (r *Read) Answered() int { return countOwners(r.answered) }

// Holders is the number of owners known to hold the joined record.
func (r *Read) Holders() int { return countOwners(r.upToDateOwners()) }

// HolderSet has a bit for each owner that Holds the joined record.
func (r *Read) HolderSet() uint64 { return r.upToDateOwners() }

// Holds reports whether owner i is known to hold the joined record.
func (r *Read) Holds(i int) bool { return r.upToDateOwners()>>i&1 == 1 }

// AllDamaged reports whether every owner found its copy damaged.
func (r *Read) AllDamaged() bool { return countOwners(r.damaged) == r.owners }

// Agreed reports whether every owner that answered holds the same.
func (r *Read) Agreed() bool { return r.upToDateOwners() == r.answered }
