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

// A write can reach an owner after it has already taken effect through other owners and been replaced. Its
// coordinator must not repeat it then. A later last-writer-wins write erases the header that would prove this, so
// each owner remembers for a while which last-writer-wins writes were visible or were read by a Paxos write
// (rule: plain-once).

// A ParentStatus says whether a rejected write was ever visible at an owner. A write also counts as visible if it
// is the parent of a Paxos write there, which means that the Paxos write read it.
//
// The status is sent as the rejection's timestamp modulo stampsPerBallot. Its values avoid small remainders, which
// release 0.3.0 sends when a promise for a token range causes the rejection.
type ParentStatus uint8

const (
	// Unused means that the write was never visible at the owner, either directly or through a Paxos write that
	// read it.
	Unused ParentStatus = 0
	// Used means that the write, or a Paxos write that read it, has been the owner's newest record.
	Used ParentStatus = 101
	// Untraced means that the owner may have forgotten whether the write was visible.
	Untraced ParentStatus = 102
	// SupersededUnseen means that a proposed record was never visible at the owner, because a newer
	// last-writer-wins quorum write arrived first. It also means that the owner has promised no higher ballot.
	SupersededUnseen ParentStatus = 103
)

// rejectionWithStatus encodes a rejection as the first ballot at or above stamp, plus the status.
func rejectionWithStatus(stamp uint64, status ParentStatus) vclock.Dot {
	return Dot(BallotAbove(stamp-1, 0) + uint64(status))
}

// ParentStatusOf extracts the status that is encoded in a rejection.
func ParentStatusOf(rejection vclock.Dot) ParentStatus {
	if status := ParentStatus(rejection.Stamp % stampsPerBallot); rejection.Strong() && Used <= status && status <= SupersededUnseen {
		return status
	}
	return Unused
}

// A writeHistory remembers recent writes in fixed memory. Each write has two slots, as in a Bloom filter, and is
// forgotten only when both are overwritten. A lookup detects when it may have forgotten a write.
type writeHistory [1 << historySlotBits]writeHistorySlot

// A writeHistorySlot holds the hash of its latest write and the highest timestamp of all its writes. The hash is
// needed because different writes can have the same timestamp.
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
		recordWriteForAssertions(h, token, d)
	}
}

func (h *writeHistory) lookup(token uint64, d vclock.Dot) ParentStatus {
	hash := hashWrite(token, d)
	status := Unused
	switch first, second := h.slots(hash); {
	case first.hash.Load() == hash, second.hash.Load() == hash:
		status = Used
	case min(first.stamp.Load(), second.stamp.Load()) >= d.Stamp:
		status = Untraced
	}
	if invariants.Enabled {
		h.checkLookup(token, d, status)
	}
	return status
}

// recentVotes remembers the hashes of writes that the owner voted for. Unlike a writeHistory it cannot detect what
// it has forgotten, but it costs only one store per write.
type recentVotes [1 << 14]atomic.Uint64

func (v *recentVotes) slot(hash uint64) *atomic.Uint64 {
	if worst.Slots {
		return &v[hash&1]
	}
	return &v[hash%uint64(len(v))]
}

func (v *recentVotes) add(token uint64, d vclock.Dot) {
	if invariants.Enabled {
		recordWriteForAssertions(v, token, d)
	}
	hash := hashWrite(token, d)
	v.slot(hash).Store(hash)
}

func (v *recentVotes) has(token uint64, d vclock.Dot) bool {
	hash := hashWrite(token, d)
	has := v.slot(hash).Load() == hash
	if invariants.Enabled && has {
		v.checkVoteWasCast(token, d)
	}
	return has
}

// PrefetchVote loads the cache line that VoteOrReject will need for d. It helps if that call follows within
// microseconds.
func (a *Acceptor) PrefetchVote(token uint64, d vclock.Dot) {
	prefetch.ToWrite(a.votes.slot(hashWrite(token, d)))
}

// hasVoted reports whether the owner remembers voting for the last-writer-wins write d. Receiving d by repair
// counts as a vote.
func (a *Acceptor) hasVoted(token uint64, d vclock.Dot) bool {
	return a.votes.has(token, d) || a.repairedWrites.lookup(token, d) == Used
}

// ParentWriteOf returns the dot of the last-writer-wins write from which the Paxos writes in r started, or zero.
func ParentWriteOf(r *replica.Record) vclock.Dot {
	s, found := paxosSiblingOf(r)
	if h := decodeHeaderWithoutReceipts(&s); found && h.SincePlain {
		return h.Since
	}
	return vclock.Dot{}
}

// ProposedSiblingDot returns the dot of the first sibling of r that was written through Paxos, or zero.
func ProposedSiblingDot(r *replica.Record) vclock.Dot {
	if s, found := paxosSiblingOf(r); found {
		return s.Dot
	}
	return vclock.Dot{}
}

// NoteRestart records that this owner has restarted, and no longer knows which writes up to stamp it has seen.
func (a *Acceptor) NoteRestart(stamp uint64) { a.restartStamp.Store(stamp) }

// NoteParentWrite remembers that a Paxos write has read the last-writer-wins write parent. Whenever a proposed
// record becomes the owner's newest record, the owner must call it before replying.
func (a *Acceptor) NoteParentWrite(token uint64, parent vclock.Dot) {
	if !parent.IsZero() && defences.Bases {
		a.parentWrites.add(token, parent)
	}
}

// NoteRepairedWrite must be called when the write d becomes visible indirectly, through repair or as a sibling of a
// causal write. For a last-writer-wins write this counts as the owner's vote, unless a higher ballot is promised.
// The owner repeats the vote if the coordinator's own message arrives later.
func (a *Acceptor) NoteRepairedWrite(token uint64, d vclock.Dot) {
	if d.Strong() || a.Vote(token, d, nil) == 0 {
		a.repairedWrites.add(token, d)
	} else {
		// A higher promise forbids the vote. Still remember the write as visible, because reads can return it if
		// that promise is withdrawn.
		a.parentWrites.add(token, d)
	}
}

// VoteOrReject returns the owner's answer to the client write d, which has just become visible. newer is the dot
// above d that the owner holds, or zero.
//
// A zero result is a vote. A rejection is a dot at or above every conflicting write and promise. That dot is strong
// if d is strong, or if a ballot above d was promised or stored. This holds even after a later last-writer-wins
// write, since the ballot may have seen d.
func (a *Acceptor) VoteOrReject(token uint64, d, newer vclock.Dot, now func() time.Time) vclock.Dot {
	var promisesBeforeVote map[auditedPromise]uint64
	if invariants.Enabled {
		// Copy the promises for the assertion before calling Vote. Vote may promise a waiting ballot, which sees
		// this write and so does not conflict with it.
		promisesBeforeVote = a.promisesForAssertions(token)
	}
	promise := a.Vote(token, d, now)
	if !defences.Votes {
		promise = 0
	}
	unopposed := promise == 0 && newer.IsZero()
	if unopposed {
		if invariants.Enabled {
			checkVote(d, promisesBeforeVote)
		}
		a.votes.add(token, d)
		return vclock.Dot{}
	}
	if forgotten := a.ranges[rangeIndex(token)].maxForgotten.Load(); forgotten > d.Stamp {
		promise = max(promise, forgotten)
	}
	facts := writeConflict{
		isPaxosWrite:      d.Strong(),
		superseded:        !newer.IsZero(),
		newerMayBeCausal:  !newer.IsZero() && !newer.Strong() && RetryClassOf(newer) == LowLevel,
		hasHigherBallot:   promise != 0 || newer.Strong(),
		mayHaveForgotten:  d.Stamp <= max(a.RangePromise(token), a.restartStamp.Load()),
		voted:             a.votes.has(token, d),
		seenByPaxos:       a.parentWrites.lookup(token, d),
		seenThroughRepair: a.repairedWrites.lookup(token, d),
	}
	answer, status := facts.chooseResponse()
	switch answer {
	case repeatVote:
		a.votes.add(token, d)
		return vclock.Dot{}
	case rejectWithWrite:
		return newer
	}
	return rejectionWithStatus(max(promise, newer.Stamp), status)
}

// writeConflict is what an owner knows about a write that conflicts with a promise or a newer write. The owner's
// rejection names either a ballot, with a ParentStatus, or the newer write:
//
//	sent under a ballot? --yes--> name a ballot: SupersededUnseen, or Unused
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
type writeConflict struct {
	isPaxosWrite     bool // the write is a ballot's record
	superseded       bool // the owner holds a newer write
	newerMayBeCausal bool // the newer write may be causal, which leaves the record visible
	hasHigherBallot  bool // the owner has promised or stored a ballot above the write
	mayHaveForgotten bool // the owner may have lost its history since the write began
	voted            bool // the owner remembers voting for the write
	// seenByPaxos says whether a Paxos write has read the rejected write. seenThroughRepair says whether the rejected write
	// arrived earlier by repair.
	seenByPaxos, seenThroughRepair ParentStatus
}

// A conflictResponse says how an owner answers a conflicting write.
type conflictResponse uint8

const (
	repeatVote conflictResponse = iota
	rejectWithWrite
	rejectWithBallot // also carries a ParentStatus
)

// chooseResponse decides the owner's answer. The coordinator repeats a last-writer-wins write if a majority answers
// Unused, so an owner must never say that about a write that a read or strong call may have seen there. See
// TestSimPlainDeleteReleasesOnce:
//
//  1. The delete that releases a lock reaches owner A, which votes for it. It is slow on its way to B and C.
//  2. A waiter's ballot finds the delete at A, and takes the lock. B and C store that record, and note its parent write.
//  3. The delete reaches B and C, which reject it. Made again under a new dot, it would remove the waiter's lock.
//
// So B and C answer Used. TestObjectionDecision has a row for each case below.
func (f writeConflict) chooseResponse() (conflictResponse, ParentStatus) {
	if f.isPaxosWrite {
		// A Paxos proposer learns its outcome from the value's Header. It only needs to be told if its record was
		// certainly never visible here.
		neverSeen := !f.hasHigherBallot && !f.newerMayBeCausal && !f.mayHaveForgotten && f.seenThroughRepair == Unused
		if neverSeen {
			return rejectWithBallot, SupersededUnseen
		}
		return rejectWithBallot, Unused
	}
	builtOn := f.superseded && f.voted && f.seenByPaxos != Unused
	switch {
	case builtOn:
		// The coordinator has resent the write to learn its outcome. Answer Used, because repeating the vote would
		// not reveal that a Paxos write may have read it.
		return rejectWithBallot, Used
	case f.voted, f.seenThroughRepair == Used:
		// The write had no conflict when it first arrived, so the owner's vote still stands.
		return repeatVote, Unused
	case !f.superseded:
		// Only a promised ballot conflicts. Report the write as visible: it is the newest record here, and reads
		// can return it if the promise is withdrawn.
		return rejectWithBallot, Used
	case f.seenByPaxos == Used:
		// A Paxos write read this write at another owner, and arrived here first.
		return rejectWithBallot, Used
	case f.mayHaveForgotten:
		// The owner may have seen the write before it restarted.
		return rejectWithBallot, Untraced
	case !f.hasHigherBallot:
		// Only a newer last-writer-wins write conflicts, so the coordinator may retry with a higher timestamp.
		return rejectWithWrite, Unused
	case f.seenThroughRepair == Untraced: // A read may have seen the write here.
		return rejectWithBallot, Untraced
	}
	// Report the write as never visible, or as unknown if the fixed-size history may have dropped it.
	return rejectWithBallot, f.seenByPaxos
}

// MayRejectWrite reports whether this owner may have rejected, or may yet reject, the superseded last-writer-wins
// write d. If onlyByBallot is set, only rejections caused by a ballot count.
func (a *Acceptor) MayRejectWrite(token uint64, d vclock.Dot, onlyByBallot bool) bool {
	metBallot := a.Vote(token, d, nil) != 0 || a.ranges[rangeIndex(token)].maxForgotten.Load() > d.Stamp
	return (metBallot || !onlyByBallot) && !a.hasVoted(token, d)
}
