package paxos

import (
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file has the reads of the search, after get.go and readrepair.go of package coord.
//
// An attempt that cannot end its read is no step. To look again is as good as to have begun later, and to
// take a ballot as good as to have begun with one.

// A poll is the answers of the owners to one read or prepare, and the world in which they count.
type poll struct {
	answers      [mostOwners]answer
	round, epoch uint8
}

// A summary is what a poll amounts to.
type summary struct {
	Found
	record               uint16 // of Found.Set
	holders              uint64
	disputed, spansRound bool // see replica.Read
	needsFirm            bool // even a read at Quorum may return the record only if it is chosen
}

// found sums up the answers of a call.
func (s *search) found(w *world, c int) summary {
	p := poll{round: w.round, epoch: w.epoch}
	for i := range w.owners {
		p.answers[i] = w.owners[i].answers[c]
	}
	sum, known := s.summaries[p]
	if !known {
		sum = s.sumUp(w, p.answers[:])
		s.summaries[p] = sum
	}
	sum.Ballot = ballotOf(w.calls[c].ballot)
	return sum
}

func (s *search) sumUp(w *world, answers []answer) summary {
	read := replica.NewRead(replica.Need{Count: mostOwners}, mostOwners)
	var firm uint64
	var someOpen bool
	for i, a := range answers {
		switch {
		case !a.given:
			continue
		case a.record == 0:
			read.Absent(i, w.horizonIf(a.recorded))
		default:
			read.Answer(i, s.records[a.record])
		}
		isIncoming := w.epoch == 1 && i > 2
		if !a.open || isIncoming || !defences.Firm {
			firm |= 1 << i
		}
		someOpen = someOpen || a.open
	}
	sum := summary{holders: read.HolderSet(), disputed: read.Disputed(), spansRound: read.SpansRound()}
	if joined := read.Joined(); joined.Found() {
		sum.record = s.recordOf(must(joined.Set()))
	}
	for _, a := range answers {
		if trimmed := s.withoutReplaced(sum.record, a.record); trimmed != 0 {
			sum.record, sum.holders = trimmed, 0
		}
	}
	sum.Found = Found{Set: s.sets[sum.record], Horizon: read.Horizon(), Chosen: w.isMajority(sum.holders & firm)}
	sum.needsFirm = someOpen || Proposed(&s.records[sum.record])
	return sum
}

// An ownersView is all that the doubts of an owner depend on.
type ownersView struct {
	record, promises uint16
	horizon          uint64
}

// doubts are those of an owner about its copy. A lease never lapses, which leaves the most answers firm.
func (s *search) doubts(w *world, o owner) Doubts {
	view := ownersView{o.record, o.promises, w.horizonIf(o.recorded)}
	d, known := s.doubted[view]
	if !known {
		s.with(&o, func(a *Acceptor) {
			d = a.Doubts(a.Drops(), token, []byte(key), &s.records[o.record], view.horizon, clock)
		})
		d.Lapsed = false
		s.doubted[view] = d
	}
	return d
}

// read has owner i answer the read of a call. The inquiry of a plain write is a read at Quorum.
func (s *search) read(w *world, c, i int) bool {
	k, o, strong := &w.calls[c], &w.owners[i], s.calls[c].kind == get
	k.watermark = k.watermark || o.watermark
	open := Product.OpenTo(s.records[o.record], s.doubts(w, *o), &replica.Request{Firm: strong})
	o.answers[c] = answer{record: o.record, given: true, open: open, recorded: o.recorded && o.record == 0}
	if !w.isMajority(w.gave(c)) { // An open answer ends no read, unless a move leaves enough others.
		return !open || w.epoch == 1 || !defences.Firm
	}
	switch f := s.found(w, c); {
	case k.early && f.spansRound && defences.SpannedRound, f.disputed: // The read is made again, after the round.
		return false
	case f.Chosen:
		return s.endRead(w, c, f.Set)
	case strong, f.needsFirm:
		return false
	default:
		w.enter(c, writingBack)
		k.sending = s.send(w, f.Set)
		for holder := range w.owners {
			w.owners[holder].answers[c].given = f.holders>>holder&1 == 1
		}
		return true
	}
}

// writeBack has owner i store what a read has found, which is no record of a ballot. It is ok if the read may count
// that copy.
func (s *search) writeBack(w *world, c, i int) bool {
	sending, o := w.calls[c].sending, &w.owners[i]
	before := *o
	if stored := s.store(w, o, sending); !stored || !s.confirms(w, before, sending) {
		return false
	}
	if s.records[sending].Causal && defences.MissedBallots {
		doubts := s.doubts(w, *o)
		if doubts.Contested || doubts.Missed || HasMissedBallot(s.sets[sending], s.sets[o.record]) {
			return false
		}
	}
	o.answers[c].given = true
	if w.isMajority(w.gave(c)) {
		return s.endRead(w, c, s.sets[sending])
	}
	return true
}

// confirms reports whether an owner that is sent a write-back has no objection, after write.go of package store.
func (s *search) confirms(w *world, o owner, record uint16) (ok bool) {
	r, held := &s.records[record], &s.records[o.record]
	var newer vclock.Dot
	if r.Dot.Less(held.Dot) {
		newer = held.Dot
	}
	// An owner that has voted for such a write would confirm it, but votes are left to TestSearchReadOnce.
	mayBeStampedAgain := FinalityOf(r.Dot) != Low && r.Dot != s.first.Max()
	if !newer.IsZero() && mayBeStampedAgain {
		return false
	}
	overwritten := !r.Causal && !held.Causal && !newer.IsZero() && !newer.Strong()
	if doubts := s.doubts(w, o); (o.record == record || overwritten) && !doubts.Contested && !doubts.Missed {
		return true
	}
	s.with(&o, func(a *Acceptor) {
		overtaken := (newer.Strong() || a.Contests(token, r.Dot)) && defences.ContestedReads
		ok = !overtaken && !a.MayHaveMissed(token, &replica.Record{Dot: r.Dot}, w.horizonIf(o.recorded))
	})
	return ok
}

// endRead acts on the record that a read may return. It is not ok if the call needs a ballot even so.
func (s *search) endRead(w *world, c int, set vclock.Set) bool {
	k, at := &w.calls[c], s.timeOf(w, c)
	k.sending = 0
	switch kind := s.calls[c].kind; {
	case kind.isPlain():
		return s.endInquiry(w, c, set)
	case kind == quorumGet && defences.ReadExpiry && Product.AllExpired(set, at):
		w.enter(c, confirming)
		k.sending = s.recordOf(set)
		return true
	case kind.deletesExpired() && Product.AllExpired(set, at):
		return false
	}
	k.result = s.texts.number(textOf(set, at))
	w.enter(c, answered)
	return true
}

// confirmExpiry asks owner i to confirm that what a read has found stays expired, after confirm.go of package coord. It
// is ok if the owner does.
func (s *search) confirmExpiry(w *world, c, i int) (ok bool) {
	o := &w.owners[i]
	o.watermark = true
	s.with(o, func(a *Acceptor) {
		mayRenew := a.MayRenew(a.Drops(), token, []byte(key), &s.records[o.record], w.horizonIf(o.recorded))
		ok = o.record == w.calls[c].sending && !mayRenew
	})
	isIncoming := w.epoch == 1 && i > 2
	if !ok && !isIncoming {
		return false
	}
	o.answers[c].given = true
	if w.isMajority(w.gave(c)) {
		w.calls[c].result = s.texts.number("")
		w.enter(c, answered)
	}
	return true
}
