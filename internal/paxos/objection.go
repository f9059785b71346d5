package paxos

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A write can reach an owner after it has taken effect through the others, and has been replaced. Its
// coordinator must not make it again then. A plain write wipes out the header that would tell, so each
// owner remembers for a while which plain writes have been used (rule: plain-once).

// A Use is what an owner knows of a write that it objects to. It travels as the objection's stamp modulo
// stampsPerBallot. That is 0 for a ballot, and small for the blanket promises that version 0.3.0 tells as they are.
type Use uint8

const (
	// Unused says that the owner has never had as its newest the plain write, or a strong one that began with it.
	Unused Use = 0
	// Used says that it has.
	Used Use = 101
	// Untraced says that it cannot tell.
	Untraced Use = 102
	// Overtaken says of a record under a ballot that the owner has never had it as its newest, since a
	// plain write at a majority came first, and that it has promised no higher ballot.
	Overtaken Use = 103
)

// rejectionWithStatus gives the objection that tells a Use, and lies at the first ballot from a stamp on.
func rejectionWithStatus(stamp uint64, use Use) vclock.Dot {
	return Dot(BallotAbove(stamp-1, 0) + uint64(use))
}

// UseOf reads an objection.
func UseOf(rejection vclock.Dot) Use {
	if use := Use(rejection.Stamp % stampsPerBallot); rejection.Strong() && Used <= use && use <= Overtaken {
		return use
	}
	return Unused
}

// writeHistory remember recent writes in fixed memory. Each write has two slots, as in a Bloom filter, and is only
// forgotten when later writes have taken both. They can tell that they may have forgotten it.
type writeHistory [1 << historySlotBits]writeHistorySlot

// A writeHistorySlot has the hash of the write that was noted last in its slot, and the highest stamp of any. The stamp
// alone would not do, since writes of different keys and nodes can have the same.
type writeHistorySlot struct{ hash, stamp atomic.Uint64 }

const historySlotBits = 13

func hashWrite(token uint64, d vclock.Dot) uint64 {
	var write [16]byte
	binary.LittleEndian.PutUint64(write[:], token^d.Actor)
	binary.LittleEndian.PutUint64(write[8:], d.Stamp)
	return xxhash.Sum64(write[:])
}

func (h *writeHistory) slots(hash uint64) (first, second *writeHistorySlot) {
	if worst.Slots {
		return &h[hash>>63], &h[hash&1]
	}
	return &h[hash>>(64-historySlotBits)], &h[hash%(1<<historySlotBits)]
}

func (h *writeHistory) add(token uint64, d vclock.Dot) {
	hash := hashWrite(token, d)
	first, second := h.slots(hash)
	for _, slot := range [...]*writeHistorySlot{first, second} {
		storeMax(&slot.stamp, d.Stamp)
		slot.hash.Store(hash)
	}
	if invariants.Enabled {
		noteGhostWrite(h, token, d)
	}
}

func (h *writeHistory) lookup(token uint64, d vclock.Dot) Use {
	hash := hashWrite(token, d)
	use := Unused
	switch first, second := h.slots(hash); {
	case first.hash.Load() == hash, second.hash.Load() == hash:
		use = Used
	case min(first.stamp.Load(), second.stamp.Load()) >= d.Stamp:
		use = Untraced
	}
	if invariants.Enabled {
		h.checkLookup(token, d, use)
	}
	return use
}

// recentVotes remember recent writes in fixed memory, each by its hash in one slot. Unlike traces they cannot tell
// what they have forgotten, but they cost each write only one store.
type recentVotes [1 << 14]atomic.Uint64

func (v *recentVotes) slot(hash uint64) *atomic.Uint64 {
	if worst.Slots {
		return &v[hash&1]
	}
	return &v[hash%uint64(len(v))]
}

func (v *recentVotes) add(token uint64, d vclock.Dot) {
	if invariants.Enabled {
		noteGhostWrite(v, token, d)
	}
	hash := hashWrite(token, d)
	v.slot(hash).Store(hash)
}

func (v *recentVotes) has(token uint64, d vclock.Dot) bool {
	hash := hashWrite(token, d)
	has := v.slot(hash).Load() == hash
	if invariants.Enabled && has {
		v.checkRemembered(token, d)
	}
	return has
}

// PrefetchVote makes the Objection to a write cheaper, if that follows within microseconds.
func (a *Acceptor) PrefetchVote(token uint64, d vclock.Dot) {
	prefetch.ToWrite(a.votes.slot(hashWrite(token, d)))
}

// hasVoted reports whether the owner remembers a vote for the plain write d, or a copy that stands for one.
func (a *Acceptor) hasVoted(token uint64, d vclock.Dot) bool {
	return a.votes.has(token, d) || a.repairedWrites.lookup(token, d) == Used
}

// BaseOf gives the plain write with which a record under a ballot began, or zero.
func BaseOf(r *replica.Record) vclock.Dot {
	s, found := strongSiblingOf(r)
	if h := decodeHeaderWithoutReceipts(&s); found && h.SincePlain {
		return h.Since
	}
	return vclock.Dot{}
}

// CarriedBy gives the dot of the ballot whose value a causal write carries as a sibling, or zero.
func CarriedBy(r *replica.Record) vclock.Dot {
	if s, found := strongSiblingOf(r); found {
		return s.Dot
	}
	return vclock.Dot{}
}

// NoteStart tells of an earlier process of this owner, which may have had writes up to a stamp. Its traces are gone.
func (a *Acceptor) NoteStart(stamp uint64) { a.restartStamp.Store(stamp) }

// NoteBase must be called with the BaseOf each record under a ballot that has become the newest at this
// owner, before the owner answers.
func (a *Acceptor) NoteBase(token uint64, parent vclock.Dot) {
	if !parent.IsZero() && defences.Bases {
		a.parentWrites.add(token, parent)
	}
}

// NoteCopy must be called when repair has made the write d the newest at this owner, or a causal write has carried it
// there, so that reads may see it. For a plain write that is a vote, which stands when the write itself arrives later.
func (a *Acceptor) NoteCopy(token uint64, d vclock.Dot) {
	if d.Strong() || a.Vote(token, d, nil) == 0 {
		a.repairedWrites.add(token, d)
	} else {
		a.parentWrites.add(token, d) // reads count it once the promise is released
	}
}

// Objection is the owner's answer to a client's write with the dot d, which has just become visible. It
// is zero for a vote. newer is zero, or the dot above d that the owner holds.
//
// Any other answer is a dot at or above all that stands against the write. It is strong if d is, or if a
// ballot above d has been promised or stored. That holds even if a plain write has followed, since the
// ballot may have seen d.
func (a *Acceptor) Objection(token uint64, d, newer vclock.Dot, now func() time.Time) vclock.Dot {
	var told map[ghostPromise]uint64
	if invariants.Enabled { // This precedes Vote, which may promise the next ballot and show it the write.
		told = a.ghostPromises(token)
	}
	promise := a.Vote(token, d, now)
	if !defences.Votes {
		promise = 0
	}
	unopposed := promise == 0 && newer.IsZero()
	if unopposed {
		if invariants.Enabled {
			checkVote(d, told)
		}
		a.votes.add(token, d)
		return vclock.Dot{}
	}
	if forgotten := a.ranges[rangeIndex(token)].maxForgotten.Load(); forgotten > d.Stamp {
		promise = max(promise, forgotten)
	}
	facts := rejectionFacts{
		underBallot:      d.Strong(),
		superseded:       !newer.IsZero(),
		newerMayBeCausal: !newer.IsZero() && !newer.Strong() && FinalityOf(newer) == Low,
		metBallot:        promise != 0 || newer.Strong(),
		mayHaveForgotten: d.Stamp <= max(a.Blanket(token), a.restartStamp.Load()),
		voted:            a.votes.has(token, d),
		asParent:         a.parentWrites.lookup(token, d),
		asRepair:         a.repairedWrites.lookup(token, d),
	}
	answer, use := facts.chooseResponse()
	switch answer {
	case repeatVote:
		a.votes.add(token, d)
		return vclock.Dot{}
	case rejectWithWrite:
		return newer
	}
	return rejectionWithStatus(max(promise, newer.Stamp), use)
}

// rejectionFacts are what an owner knows of a write against which a promise or a newer write stands.
//
//	sent under a ballot? --yes--> name a ballot: Overtaken, or Unused
//	  | no
//	voted for it before? --yes--> vote again, or name a ballot, Used, if a strong write was built on it
//	  | no
//	ever the newest here? --yes--> name a ballot: Used
//	  | no
//	restarted since? ------yes--> name a ballot: Untraced
//	  | no
//	any ballot above it? ---no--> name the newer write
//	  | yes
//	name a ballot: Unused, or Untraced if the owner may have forgotten
type rejectionFacts struct {
	underBallot      bool // the write is a ballot's record, and no plain or causal one
	superseded       bool // the owner holds a newer write
	newerMayBeCausal bool // that may be a causal one, beside which the record can be seen
	metBallot        bool // it has promised or stored a ballot above the write
	mayHaveForgotten bool // it may have lost its votes and traces since the write was stamped
	voted            bool // it remembers a vote for the write
	// asParent tells whether a strong write began with the write, and copied whether repair has brought it.
	asParent, asRepair Use
}

// A responseKind is the kind of dot with which an owner answers a write that is opposed.
type responseKind uint8

const (
	repeatVote responseKind = iota
	rejectWithWrite
	rejectWithBallot // and tell a Use
)

// chooseResponse is the owner's decision. The coordinator makes a plain write again if a majority says that it is unused. So an owner
// must never say that of a write which a read or a strong call may have seen there. This is the race, which
// TestSimPlainDeleteReleasesOnce brings about:
//
//  1. The delete that releases a lock reaches owner A, which votes for it. It is slow on its way to B and C.
//  2. A waiter's ballot finds the delete at A, and takes the lock. B and C store that record, and note its base.
//  3. The delete reaches B and C, which object. Made again under a new dot, it would remove the waiter's lock.
//
// So B and C answer Used. TestObjectionDecision has a row for each case below.
func (f rejectionFacts) chooseResponse() (responseKind, Use) {
	if f.underBallot { // Its proposer goes by receipts, and needs to know only whether nobody can have seen the record here.
		neverSeen := !f.metBallot && !f.newerMayBeCausal && !f.mayHaveForgotten && f.asRepair == Unused
		if neverSeen {
			return rejectWithBallot, Overtaken
		}
		return rejectWithBallot, Unused
	}
	builtOn := f.superseded && f.voted && f.asParent != Unused
	switch {
	case builtOn: // The write comes again since its coordinator traces it. A vote would not tell of the strong write.
		return rejectWithBallot, Used
	case f.voted, f.asRepair == Used: // It was in time when it first came, and what opposes it now has come since.
		return repeatVote, Unused
	case !f.superseded: // Only a promise opposes it. It is the newest here, and reads count it once that promise is released.
		return rejectWithBallot, Used
	case f.asParent == Used: // A strong write that began with it has come first, as in step 3.
		return rejectWithBallot, Used
	case f.mayHaveForgotten: // Any of the cases above may have held before a restart.
		return rejectWithBallot, Untraced
	case !f.metBallot: // A newer plain write has come first, and the coordinator may stamp this one above it.
		return rejectWithWrite, Unused
	case f.asRepair == Untraced: // A read may have seen the write here.
		return rejectWithBallot, Untraced
	}
	return rejectWithBallot, f.asParent // That is Unused, or Untraced if other bases have taken the write's slots.
}

// MayObject reports whether the plain write d, which is not the newest here, may have got or may yet get an
// objection that counts. With final only that of a ballot does.
func (a *Acceptor) MayObject(token uint64, d vclock.Dot, final bool) bool {
	metBallot := a.Vote(token, d, nil) != 0 || a.ranges[rangeIndex(token)].maxForgotten.Load() > d.Stamp
	return (metBallot || !final) && !a.hasVoted(token, d)
}
