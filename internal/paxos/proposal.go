package paxos

import (
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/vclock"
)

// Found is what a majority has answered when it promised a ballot.
type Found struct {
	Ballot uint64
	// Set is the join of their records. Everything in it is below the ballot.
	vclock.Set
	// Horizon is a stamp up to which all that Set lacks has been deleted and purged.
	Horizon uint64
	// Chosen says that a majority holds just this, and was firm: no other ballot can undo it.
	Chosen bool

	// replacedReceipts are those of the strong values that Replace has taken away.
	replacedReceipts []Receipt
}

// Replace makes set the one to be sealed, instead of what was found. It keeps the receipts, since the author of a
// strong value that a causal write has replaced may still be waiting for one. It does not if set has a higher ballot or
// floor, which may have superseded that value unseen.
func (f *Found) Replace(set vclock.Set) {
	if set.Floor == f.Floor && highestBallot(set.History) == highestBallot(f.History) {
		f.replacedReceipts = f.inheritedHeader().Receipts
	}
	f.Set = set
	f.Chosen = false
}

// inheritedHeader is the header that a write on top of f inherits.
func (f *Found) inheritedHeader() Header { return f.inheritedHeaderInto(nil) }

// inheritedHeaderInto is since with the receipts in the memory of room, as far as that goes.
func (f *Found) inheritedHeaderInto(buf []Receipt) Header {
	i := strongSiblingIndex(f.Set)
	switch {
	case len(f.Siblings) == 0:
		return Header{Receipts: buf[:0], Since: vclock.Dot{Stamp: max(f.Horizon, f.Max().Stamp)}}
	case i < 0:
		return Header{Receipts: buf[:0], Since: f.Max(), SincePlain: f.IsPlain()}
	}
	h := decodeHeaderInto(buf, &f.Siblings[i])
	// A plain write that has come too late stands beside a causal record, but nobody sees it or builds on it. At a low
	// level that goes only for a delete.
	isSeenBeside := func(s vclock.Sibling) bool {
		lateDelete := s.Tombstone && s.Dot == f.Floor && s.Dot.Less(h.Version)
		return !s.Dot.Strong() && !lateDelete && !isLateWrite(f.History, s)
	}
	if slices.ContainsFunc(f.Siblings, isSeenBeside) {
		// Those causal writes may descend from strong writes of which no receipt tells.
		h.Since = f.Max()
		h.SincePlain = false
		h.Expiry = false
	}
	return h
}

// Seal is the record that makes f chosen, without a change that callers could see. f must be Sealable.
func (f *Found) Seal() vclock.Set {
	h := f.inheritedHeader()
	shown := vclock.Sibling{Tombstone: true}
	if len(f.Siblings) > 0 && !f.IsPlain() {
		return f.causalNoOpRecord(h)
	}
	if len(f.Siblings) > 0 {
		shown = Shown(f.Siblings[0])
	}
	h.Version = shown.Dot
	if !defences.SealVersion {
		h.Version = Dot(f.Ballot)
	}
	return vclock.Plain(f.encodeSibling(&h, shown))
}

// causalNoOpRecord gives each sibling one of the ballot's stamps. Under its own dot it would be superseded by
// the record of a lower ballot that has lost, which the seal supersedes in turn: nothing would be left.
func (f *Found) causalNoOpRecord(h Header) vclock.Set {
	switch i := slices.IndexFunc(f.V, vclock.Dot.Strong); {
	case hasHeader(f.Set):
	case len(f.replacedReceipts) > 0:
		h.Receipts = f.replacedReceipts
	case i >= 0:
		h.Receipts = []Receipt{{Ballot: f.V[i].Stamp}}
	}
	noOp := vclock.Set{History: f.Add(Dot(f.Ballot)), Siblings: distinctVersions(WithoutLate(f.Set).Siblings)}
	for i := 0; i < min(len(noOp.Siblings), stampsPerBallot) && defences.SealSiblings; i++ {
		shown := Shown(noOp.Siblings[i])
		if shown.Tombstone && len(shown.Value) > 0 {
			shown = DeleteKeeping(shown.Dot, shown.Value)
		}
		h.Version = shown.Dot
		noOp.Siblings[i] = f.encodeSibling(&h, shown)
		noOp.Siblings[i].Dot.Stamp -= uint64(i)
	}
	return noOp
}

// Beside gives what is to be sent for a record that was made of f: the record, with the causal writes that it
// has taken in left beside it. Such a write may be at one owner only. If the record replaced it, and then lost
// to a ballot that has not seen the write, the join of the two would have its dot and not its value
// (rule: replace-when-chosen).
func (f *Found) Beside(record vclock.Set) vclock.Set {
	if f.Chosen || !defences.Beside { // every higher ballot finds them too
		return record
	}
	record.Siblings = slices.Clip(record.Siblings)
	for _, s := range f.Siblings {
		// What is below the floor was replaced on purpose, or is behind the horizon and so at all owners.
		causal := !s.Dot.Strong() && record.Floor.Less(s.Dot)
		kept := slices.ContainsFunc(record.Siblings, func(k vclock.Sibling) bool { return k.Dot == s.Dot })
		if causal && !s.Tombstone && !kept {
			record.Siblings = append(record.Siblings, s)
		}
	}
	return record
}

// Sealable reports whether the stamps that a seal would use are above all that was found. If not, a
// higher ballot is needed.
func (f *Found) Sealable() bool {
	return f.Max().Stamp+uint64(min(len(f.Siblings), stampsPerBallot)) <= f.Ballot
}

// Expire is the record that deletes what f holds, on nobody's behalf.
func (f *Found) Expire() vclock.Set {
	h := f.inheritedHeader()
	h.Version = Dot(f.Ballot)
	h.Expiry = true
	return vclock.Plain(f.encodeSibling(&h, vclock.Sibling{Tombstone: true}))
}

// encodeSibling is the value v under the ballot.
func (f *Found) encodeSibling(h *Header, v vclock.Sibling) vclock.Sibling {
	if v.Tombstone {
		v.Deadline = deleteDeadline
		v.Value = nil
	}
	return vclock.Sibling{Dot: Dot(f.Ballot), Deadline: v.Deadline, Value: h.encode(v.Value)}
}

// BuiltOn reports whether the plain or causal write with the dot d is what f holds, or is what the
// strong writes in f began with.
func (f *Found) BuiltOn(d vclock.Dot) bool { return f.inheritedHeader().Since == d }

// MayHaveSeen reports whether a strong write may have seen the causal write with the dot d, which lies below the
// floor of f. A header names only the newest of the siblings that were found, and any other write wipes it out.
func (f *Found) MayHaveSeen(d vclock.Dot) bool {
	return !hasHeader(f.Set) || d.Less(f.inheritedHeader().Since)
}

// HasMergedSince reports whether f, or a strong write in it, has taken in a write of no ballot that is above d.
func (f *Found) HasMergedSince(d vclock.Dot) bool { return d.Less(f.inheritedHeader().Since) }

// Including joins f with the record of a causal write, and leaves out seals of what its author has seen. The result
// must be sealed.
func (f *Found) Including(write vclock.Set, seen vclock.Version) vclock.Set {
	return WithoutSeen(vclock.Join(f.Set, write), seen)
}

// HasLost reports whether f has the causal write with the dot d only in its history, below a ballot. A ballot that has
// lost may have sealed the write, and a higher one have superseded that unseen. The write must then be made again under
// a new dot, since callers may have been given a version that covers d without its value.
func (f *Found) HasLost(d vclock.Dot) bool {
	return f.Contains(d) && slices.ContainsFunc(f.V, func(v vclock.Dot) bool { return v.Strong() && d.Less(v) }) &&
		!slices.ContainsFunc(f.Siblings, func(s vclock.Sibling) bool { return Shown(s).Dot == d })
}

// MayHaveReplaced reports whether the causal write with the dot d seems lost although a later write is there, whose
// author may have seen it. Nothing tells that from a write that was lost with a seal.
func (f *Found) MayHaveReplaced(d vclock.Dot) bool {
	return f.HasLost(d) && slices.ContainsFunc(f.Siblings, func(s vclock.Sibling) bool { return d.Less(Shown(s).Dot) })
}

// FateOfPlain tells what has become of the plain write with the dot d, if f is chosen and contains d.
// With Overwritten only the owners can tell whether it was seen before: see Use.
//
// A write that nobody has seen can count as made just before a plain write that has replaced it, but not before a ballot
// or a causal write, which rest on what they have found. So if causal writes have wiped out the header, its fate is Unknown.
func (f *Found) FateOfPlain(d vclock.Dot) Fate {
	var h Header
	i := strongSiblingIndex(f.Set)
	if i >= 0 {
		h = decodeHeader(&f.Siblings[i])
	}
	atFloor := f.Floor == d
	stillHeld := atFloor && highestBallot(f.History) == 0
	standsLate := atFloor && lateWriteIndex(f.Set) >= 0
	// A plain write below a ballot may have come too late for it, and then has replaced nothing. Only the header tells.
	replacedByPlain := h.SincePlain || (!atFloor && highestBallot(f.History) == 0)
	switch {
	case stillHeld, h.Since == d:
		return Applied
	case standsLate, i >= 0 && h.Since.Less(d): // The strong writes in f began with another record, and so have not seen d.
		return Lost
	case replacedByPlain:
		return Overwritten
	}
	return Unknown
}

// A Proposal is one call's attempts to have a write chosen. A header has one receipt for each node. So
// a proposal that is in doubt must take part in each Draft of its node and key, or be interrupted.
//
// Once sent, a write is in doubt until some ballot at or above it is chosen: an owner may have it,
// and another proposer may find it there and build on it.
type Proposal struct {
	// Node names the proposer in receipts.
	Node uint64
	// ReceiptsFrom is a stamp below which no proposer waits for a receipt any more.
	ReceiptsFrom uint64

	sentBallots []uint64 // the ballots of its writes, ascending
	// interruptedAfter is the first of them, if another proposal of the node may have followed it.
	interruptedAfter uint64
	// firstMaybeSeen is the first of them that was not Overtaken, or 0.
	firstMaybeSeen uint64
}

// A Value is what a proposal writes in the place of all that was found.
type Value struct {
	// Sibling has the bytes, or is a tombstone. Its dot is the version to keep, or zero for a new one.
	vclock.Sibling
	// Causal leaves causal writes that were not found beside the value. Otherwise it supersedes all
	// that is stamped below the ballot.
	Causal bool
	// Expiry marks the delete of a value that has expired.
	Expiry bool
}

// Write gives the record to send under f's ballot, and notes that it is in doubt from now on.
func (p *Proposal) Write(f *Found, v Value) vclock.Set {
	p.Sent(f.Ballot)
	return p.buildRecord(f, v)
}

// buildRecord gives the record that holds v under f's ballot, with the receipt of the proposal's node.
func (p *Proposal) buildRecord(f *Found, v Value) vclock.Set {
	var buf receiptBuffer
	h := f.inheritedHeaderInto(buf[:])
	h.Version = v.Dot
	h.Expiry = v.Expiry
	if v.Dot.IsZero() {
		h.Version = Dot(f.Ballot)
	}
	h.Receipts = slices.DeleteFunc(h.Receipts, func(r Receipt) bool { return r.Node == p.Node })
	for len(h.Receipts) > 0 && (len(h.Receipts) >= maxReceipts || h.Receipts[0].Ballot < p.ReceiptsFrom) {
		if dropped := Dot(h.Receipts[0].Ballot); h.Since.Less(dropped) && defences.Since {
			h.Since = dropped
			h.SincePlain = false
		}
		h.Receipts = h.Receipts[1:]
	}
	h.Receipts = append(h.Receipts, Receipt{p.Node, f.Ballot})
	next := f.encodeSibling(&h, v.Sibling)
	if v.Causal {
		return vclock.Set{History: f.Add(next.Dot), Siblings: []vclock.Sibling{next}}
	}
	return vclock.Plain(next)
}

// Sent notes that the call's write is part of the record that goes out under a ballot.
func (p *Proposal) Sent(ballot uint64) {
	p.sentBallots = append(p.sentBallots, ballot)
	if p.firstMaybeSeen == 0 {
		p.firstMaybeSeen = ballot
	}
}

// Overtaken notes that a majority held a plain write above the record of the last ballot when that
// came, and had promised nothing since. Nobody can have seen the record, or built on it.
func (p *Proposal) Overtaken() {
	if p.firstMaybeSeen == p.sentBallots[len(p.sentBallots)-1] {
		p.firstMaybeSeen = 0
	}
}

// Interrupt notes that another proposal of the node may run from now on.
func (p *Proposal) Interrupt() {
	if p.InDoubt() {
		p.interruptedAfter = p.sentBallots[0]
	}
}

// InDoubt reports whether a write has been sent.
func (p *Proposal) InDoubt() bool { return len(p.sentBallots) > 0 }

// Settled reports whether the proposal may end with what f says, without a write: f is chosen,
// and no write that was sent can still take its place.
func (p *Proposal) Settled(f *Found) bool {
	if !defences.Seal {
		return true
	}
	return f.Chosen && (!p.InDoubt() || f.Contains(Dot(p.sentBallots[len(p.sentBallots)-1])))
}

// NeedsNoSeal reports whether a call that writes nothing may end with what f says. With final, a write that f
// lacks must never appear.
//
// No record at a majority proves that nothing has been chosen. A write that appears later then simply counts
// as later. A seal of nothing would supersede the changes at a low level that it cannot reach (rule: low-seal).
func (p *Proposal) NeedsNoSeal(f *Found, absenceIsFinal bool) bool {
	foundNothing := len(f.Siblings) == 0 && !p.InDoubt()
	if foundNothing && !absenceIsFinal {
		return true
	}
	return p.Settled(f)
}

// A Fate is what has become of a proposal's writes, if what was found gets chosen.
type Fate uint8

const (
	// Lost: none has taken effect, or none was sent.
	Lost Fate = iota
	// Applied: one has.
	Applied
	// Overwritten: one may have, but a plain write has replaced it since, so nothing of it is left.
	Overwritten
	// Unknown: one may have, and may have left its effect in what was found.
	Unknown
)

// Fate looks for the proposal's writes in f. With Applied or Overwritten it gives the ballot of the
// one that was.
func (p *Proposal) Fate(f *Found) (outcome Fate, ballot uint64) {
	if !p.InDoubt() || !defences.Receipts {
		return Lost, 0
	}
	h := f.inheritedHeader()
	first := Dot(p.sentBallots[0])
	if h.SincePlain {
		first = Dot(p.firstMaybeSeen)
	}
	for _, r := range h.Receipts {
		if r.Node == p.Node && slices.Contains(p.sentBallots, r.Ballot) {
			return Applied, r.Ballot
		}
		if r.Node == p.Node && p.interruptedAfter != 0 && r.Ballot > p.interruptedAfter { // it may stand in the place of ours
			return Unknown, 0
		}
	}
	neverExposed := first.Stamp == 0
	receiptsReachBack := h.Since.Less(first)
	notInHistory := len(f.Siblings) > 0 && !f.Contains(first)
	switch {
	case neverExposed, receiptsReachBack, notInHistory, !defences.Since:
		return Lost, 0
	case h.SincePlain:
		return Overwritten, p.firstMaybeSeen
	}
	return Unknown, 0
}

// A Draft lets several calls of one node share a ballot. Each decides on what those before it have made,
// and only the last value is sent, with one receipt that stands for all. Each call has one of the
// ballot's stamps for its version, so versions rise in the order of the calls.
type Draft struct {
	// Found is what the next call is to see. Its Ballot is that call's stamp.
	Found

	ballot    uint64
	writer    Proposal
	lastValue Value // Its dot is zero if nothing was written.
}

// MaxBatch bounds the calls that share a ballot.
const MaxBatch = stampsPerBallot

// Room is how many calls can share f's ballot.
func (f *Found) Room() int { return int(min(f.Ballot-f.Max().Stamp, MaxBatch)) }

// NewDraft begins with what a ballot has found. node and receiptsFrom are as in a Proposal.
func NewDraft(f Found, node, receiptsFrom uint64) Draft {
	return Draft{Found: f, ballot: f.Ballot, writer: Proposal{Node: node, ReceiptsFrom: receiptsFrom}}
}

// Next gives the turn to a call that at most so many others will follow.
func (r *Draft) Next(callsAfter int) { r.Ballot = r.ballot - uint64(callsAfter) }

// Write makes v the key's value for the calls that follow, and gives the record as its author sees it.
func (r *Draft) Write(v Value) vclock.Set {
	if v.Dot.IsZero() {
		v.Dot = Dot(r.Ballot)
	}
	r.Set = r.writer.buildRecord(&r.Found, v)
	r.lastValue = v
	r.lastValue.Value = Shown(r.Siblings[0]).Value // the author may leave, and use its memory again
	return r.Set
}

// Wrote reports whether any call has written.
func (r *Draft) Wrote() bool { return !r.lastValue.Dot.IsZero() }

// Record ends a batch that has written, and gives what is to be sent under the ballot. Each call whose
// write is part of it must note that by Proposal.Sent.
func (r *Draft) Record() vclock.Set {
	if r.Max().Stamp != r.ballot {
		r.Next(0)
		r.Write(r.lastValue)
	}
	return r.Set
}
