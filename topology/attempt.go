package topology

import (
	"slices"
	"time"
)

// An attempt is this member's way to the next epoch. For joiners while there is no data:
//
//	probing --all answered, no data--> preparing --all promised--> accepting --> learned
//	   |                                  |  ^
//	   +--> data: dropped                 |  | a higher ballot: dropped, tried again later
//	                                      +--> data, or too slow: the attempt goes on with
//	                                           a new ballot, for no joiner, so that fences end
//
// Any other epoch needs a majority of the voters and no fence, and begins at preparing.
//
// Probing keeps a dead member, or one with data, from costing a fence and an epoch.
type attempt struct {
	proposer
	probing bool
	probed  set
	join    bool   // for joiners
	delta   []byte // of value; nil if there is none
	tries   int
	again   time.Time // when to remind those that did not answer
}

// tickAttempt starts, repeats and gives up attempts.
func (a *Agent) tickAttempt() {
	silent := func(j joiner) bool { return a.now.After(j.asked.Add(askedTimeout)) }
	a.joiners = slices.DeleteFunc(a.joiners, silent)
	a.replacements = slices.DeleteFunc(a.replacements, func(j joiner) bool { return silent(j) || !a.mayFollow(j.Member) })
	if a.now.Sub(a.proposed) > proposalFor {
		a.proposal = nil
	}
	a.hurry()
	wanted := a.proposal != nil || len(members(a.replacements)) > 0 || (a.hasData && len(members(a.joiners)) > 0)
	t := a.attempt
	switch {
	case a.fenced && !a.now.Before(a.patience) && (t == nil || (t.value == nil && (t.join || t.probing))):
		a.propose(false)
	case (t == nil || t.probing) && wanted && !a.now.Before(a.after):
		a.propose(false)
	case t == nil && len(members(a.joiners)) > 0 && !a.now.Before(a.after):
		a.startProbe()
	case t != nil && t.probing && len(members(a.joiners)) == 0:
		a.attempt = nil
	case t != nil && !a.now.Before(t.again):
		a.remind()
	}
}

// startProbe asks all members whether they could promise for a join.
func (a *Agent) startProbe() {
	if a.probe() {
		a.foundData()
		return
	}
	a.attempt = &attempt{probing: true, join: true, probed: set{}.with(a.me), proposer: proposer{n: len(a.Current().Members)}}
	a.remind()
	a.advance()
}

// propose starts phase 1 with a ballot above all others.
func (a *Agent) propose(join bool) {
	if join && a.fence() {
		a.attempt = nil
		a.foundData()
		return
	}
	a.round = max(a.round, a.acceptor.promised.round) + 1
	b := ballot{a.round, a.cfg.Self.UID}
	a.acceptor.prepare(b)
	a.dirty = true
	t := &attempt{join: join, proposer: proposer{ballot: b, n: a.Current().Voters(), all: join}}
	if a.votes() {
		t.promise(a.me, a.acceptor.accepted, a.acceptor.value)
	}
	a.attempt = t
	a.patience = a.now.Add(a.fenceWait())
	a.remind()
	a.advance()
}

func (a *Agent) votes() bool { return a.Current().Standing(a.me).Votes() }

// answer takes a member's answer to the attempt.
func (a *Agent) answer(from int, m *message) {
	t := a.attempt
	switch {
	case t.probing:
		if m.kind != kindProbed {
			return
		}
		if m.flag {
			a.attempt = nil
			a.foundData()
			return
		}
		t.probed = t.probed.with(from)
	case m.kind == kindPromise:
		t.promise(from, m.other, slices.Clone(m.value))
	case m.kind == kindAccepted:
		if t.accept(from) {
			a.chosen()
			return
		}
	case m.kind == kindReject && m.flag:
		a.foundData()
		a.propose(false) // ends the fences of those that promised
	case m.kind == kindReject:
		a.giveUp()
	}
	a.advance()
}

// advance goes to the next phase when the answers allow it.
func (a *Agent) advance() {
	t := a.attempt
	if t == nil {
		return
	}
	if t.probing {
		if t.probed.len() == t.n {
			a.propose(true)
		}
		return
	}
	value, ok := t.ready()
	if !ok {
		return
	}
	if value == nil {
		value = a.wish(t.join)
	}
	if value == nil || !a.acceptor.accept(t.ballot, value) {
		a.giveUp()
		return
	}
	a.dirty = true
	t.value, t.delta, t.tries = value, encodeDelta(a.Current(), value), 0
	if a.votes() && t.accept(a.me) {
		a.chosen()
		return
	}
	a.remind()
}

// wish is the own value, or nil if there is nothing to agree on any more.
func (a *Agent) wish(join bool) []byte {
	var replacements []Member
	for _, h := range members(a.replacements) {
		if !a.tooMany(append(replacements, h)...) {
			replacements = append(replacements, h)
		}
	}
	if a.hasData {
		a.foundData()
	}
	var e *Epoch
	var err error
	cur := a.Current()
	joiners := members(a.joiners)
	switch {
	case join:
		e, err = cur.next(slices.DeleteFunc(joiners, cur.standsBy))
	case len(replacements) > 0:
		e, _ = cur.succeeded(replacements)
	case a.hasData && len(joiners) > 0:
		e, err = cur.Admit(joiners...)
	default:
		e = a.proposal
	}
	if err != nil {
		a.refuseAll(ErrIncompatible, err.Error())
	}
	if e == nil && !cur.Movable() {
		e, _ = cur.next(nil) // it ends the fences
	}
	if e == nil {
		return nil
	} else if e.Movable() {
		e = a.withAddresses(a.withFormer(e))
	}
	b, _ := e.AppendBinary(nil)
	return b
}

// members are those of the joiners that can become members now.
func members(joiners []joiner) (all []Member) {
	for _, j := range joiners {
		if j.reached {
			all = append(all, j.Member)
		}
	}
	return all
}

// chosen ends an attempt that a majority accepted: the epoch is agreed.
func (a *Agent) chosen() {
	e, err := a.child(a.attempt.value)
	if err != nil {
		panic("topology: the chosen epoch cannot be decoded: " + err.Error())
	}
	a.announce(e)
}

// announce learns e and sends it to its members, and to those that it dismisses.
func (a *Agent) announce(e *Epoch) {
	prev := a.Current()
	a.learn(e)
	for _, m := range prev.Members {
		if e.Ring.Index(m.ID) < 0 && !m.Is(a.cfg.Self) {
			a.sendChain(a.address(m), prev.Number)
		}
	}
	for i, m := range e.Members {
		switch {
		case i == a.me:
		case prev.index(m) >= 0:
			a.sendChain(a.address(m), prev.Number)
		default:
			a.sendChain(m.Addr, 0)
		}
	}
}

// giveUp drops the attempt in favour of another member's, and waits for its end.
func (a *Agent) giveUp() {
	a.attempt = nil
	a.failures++
	wait := a.backoff(a.failures)
	a.after = a.now.Add(wait)
	a.patience = a.now.Add(a.fenceWait() + wait)
}

// yield gives up an attempt that b outbids at this member's own acceptor.
func (a *Agent) yield(b ballot) {
	if a.attempt != nil && !a.attempt.probing && a.attempt.ballot.less(b) {
		a.giveUp()
	}
}

// remind sends the question of the phase to all who have not answered it.
func (a *Agent) remind() {
	t := a.attempt
	for i, m := range a.Current().Members {
		q := &message{slot: a.Current().Number + 1, ballot: t.ballot}
		switch {
		case !a.Current().Standing(i).Votes():
			continue
		case t.probing && !t.probed.has(i):
			q.kind = kindProbe
		case !t.probing && t.value == nil && !t.answered(i):
			q.kind = kindPrepare
			q.flag = t.join
		case t.delta != nil && t.tries < deltaTries && !t.answered(i):
			q.kind = kindAcceptDelta
			q.value = t.delta
		case !t.probing && t.value != nil && !t.answered(i):
			q.kind = kindAccept
			q.value = t.value
		default:
			continue
		}
		a.send(a.address(m), q)
	}
	t.again = a.now.Add(a.backoff(t.tries))
	t.tries++
}
