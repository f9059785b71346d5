package paxos

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file has the world of the search: one key, its owners, and the steps of calls and faults.
// What an owner promises and answers, and what a proposer sends and concludes, is decided by the
// code of this package and by replica.Read. That includes the decisions of a round, of a plain write and of an
// objection. The steps stand for the packages that call it.
//
// No message is kept. A request that has not been carried out may be at any time, or never, and a
// record that was ever sent may reach any owner later, as it does by a hint or an exchange.

const mostOwners, mostCalls, mostSent = 5, 3, 8

// A world is a small value: records and promises are numbers in the tables of a search.
type world struct {
	owners                   [mostOwners]owner
	calls                    [mostCalls]call
	sent                     [mostSent]uint16 // in descending order
	crashes, round, epoch, _ uint8            // round is the number of the horizon's stamp
}

type owner struct {
	record, promises uint16
	recorded, pulled bool   // the horizon; what a new owner needs
	used             uint16 // a bit for each call whose plain write is Used there
	answers          [mostCalls]answer
}

// An answer is what an owner has said to the present phase of a call.
type answer struct {
	record                         uint16
	given, open, recorded, release bool // release is that of the call's last prepare, on its way
}

type phase uint8

const (
	idle phase = iota
	reading
	writing // a plain or causal write
	between // ballots
	preparing
	accepting
	answered
	unknown
)

type call struct {
	own, sending, result uint16 // the record of a plain or causal write; of the ballot; a text
	phase                phase
	ballot, released     uint8 // numbers of stamps
	tries                uint8
	early                bool  // it was reading when the round began
	inDoubt              uint8 // a bit for each ballot under which it has sent its write
	after                uint8 // a bit for each call that had answered when it began
	again                bool  // a plain or causal write has been superseded unseen
}

const key, token = "key", 0

// ballotOf gives the n-th ballot. Other writes and horizons lie between them.
func ballotOf(n uint8) uint64 { return 1<<30 + uint64(n)*4*ballotStamps }

func (w *world) horizon() uint64 {
	if w.round == 0 {
		return 0
	}
	return ballotOf(w.round) + 2
}

func (w *world) horizonIf(recorded bool) uint64 {
	if !recorded {
		return 0
	}
	return w.horizon()
}

// promises are all that an Acceptor knows of the key.
type promises struct {
	floor, ballot, before, id uint64
	shown                     vclock.Dot
	has, hasShown             bool
}

var now = time.Unix(1, 0)

// with lets the real Acceptor act for an owner.
func (s *search) with(o *owner, act func(a *Acceptor)) {
	a, p := &s.acceptor, s.promises.values[o.promises]
	a.ranges[0].floor.Store(p.floor)
	a.topFloor.Store(p.floor)
	if e := a.shards[0].entries[token]; e != nil {
		a.removeLocked(e, token, e)
	}
	if p.has {
		e := a.addLocked(nil, token, key)
		e.ballot, e.before, e.id, e.shown, e.hasShown = p.ballot, p.before, p.id, p.shown, p.hasShown
	}
	act(a)
	p = promises{floor: a.Floor(token)}
	if e := a.shards[0].entries[token]; e != nil {
		p.has, p.ballot, p.before, p.id, p.shown, p.hasShown = true, e.ballot, e.before, e.id, e.shown, e.hasShown
	}
	if !p.hasShown {
		p.shown = vclock.Dot{}
	}
	o.promises = s.promises.number(p)
}

// highest is what a start takes for its floor, and a new owner for that of an old one.
func (s *search) highest(o *owner) uint64 {
	p := s.promises.values[o.promises]
	return max(p.floor, p.ballot)
}

// The owners of a move are 0, 1 and 2 in epoch 0, and 0, 3 and 4 in epoch 2.
const oldOwners, newOwners = 0b00111, 0b11001

func (w *world) members() uint64 {
	return [...]uint64{oldOwners, oldOwners | newOwners, newOwners}[w.epoch]
}

// isMajority reports whether the owners are one on each side of the epoch.
func (w *world) isMajority(of uint64) bool {
	return (w.epoch == 2 || bits.OnesCount64(of&oldOwners) >= 2) && (w.epoch == 0 || bits.OnesCount64(of&newOwners) >= 2)
}

func (w *world) gave(c int) (given uint64) {
	for i := range w.owners {
		if w.owners[i].answers[c].given {
			given |= 1 << i
		}
	}
	return given
}

func (w *world) enter(c int, p phase) {
	w.calls[c].phase, w.calls[c].early = p, false
	for i := range w.owners {
		a := &w.owners[i].answers[c]
		*a = answer{release: a.release}
	}
	if p >= answered {
		k := &w.calls[c]
		*k = call{phase: p, result: k.result, after: k.after, released: k.released}
	}
}

func (s *search) send(w *world, set vclock.Set) uint16 {
	r := s.recordOf(set)
	if !slices.Contains(w.sent[:], r) {
		if w.sent[mostSent-1] != 0 {
			panic("too many records")
		}
		w.sent[mostSent-1] = r
		slices.SortFunc(w.sent[:], func(a, b uint16) int { return cmp.Compare(b, a) })
	}
	return r
}

// store reports whether an owner takes a record: not one behind the horizon that it has promised.
func (s *search) store(w *world, o *owner, r uint16) bool {
	if s.records[r].Dot.Stamp <= w.horizon() {
		return false
	}
	if trimmed := s.withoutReplaced(r, o.record); trimmed != 0 {
		s.send(w, s.sets[trimmed])
	}
	o.record = s.join(o.record, r)
	for c := range s.calls {
		if s.tracesUse && o.record == w.calls[c].own && s.calls[c].tries > 0 {
			o.used |= 1 << c
		}
	}
	return true
}

// withoutReplaced gives the record that the rule missed-seal makes of one with seals and an owner's own, or 0.
func (s *search) withoutReplaced(sealed, own uint16) uint16 {
	trimmed, known := s.trimmed[[2]uint16{sealed, own}]
	if known {
		return trimmed
	}
	if r, dropped := WithoutReplaced(s.records[sealed], s.records[own]); dropped {
		set, _ := r.Set()
		trimmed = s.recordOf(set)
	}
	s.trimmed[[2]uint16{sealed, own}] = trimmed
	return trimmed
}

// A step gives a world that may come next, and a format with two numbers to tell how.
type step func(next *world, format string, a, b int)

func (s *search) steps(w *world, yield step) {
	for c := range s.calls {
		s.stepsOfCall(w, c, yield)
	}
	for i := range w.owners {
		if w.members()>>i&1 == 1 {
			s.stepsOfOwner(w, i, yield)
		}
	}
	for n := uint8(1); s.purges && w.round == 0 && n < s.stamps; n++ {
		next, all := *w, s.joinOf(w, oldOwners)
		next.round, next.owners[0].record, next.owners[1].record, next.owners[2].record = n, all, all, all
		for c := range s.calls {
			next.calls[c].early = w.calls[c].phase == reading
		}
		yield(&next, "%[1]d owners promise a horizon above ballot %[2]d, and merge", 3, int(n))
	}
	if s.moves != nil && (w.epoch == 0 || w.epoch == 1 && w.owners[3].pulled && w.owners[4].pulled) {
		next := *w
		if next.epoch++; next.epoch == 2 {
			next.owners[1], next.owners[2] = owner{}, owner{}
		}
		for c := range s.calls {
			if p := w.calls[c].phase; p != idle && p < answered {
				next.enter(c, unknown) // the owners refuse its requests
			}
		}
		yield(&next, "epoch %d gives way to %d", int(w.epoch), int(next.epoch))
	}
}

func (s *search) stepsOfOwner(w *world, i int, yield step) {
	try := func(format string, n int, change func(next *world, o *owner)) {
		s.next = *w
		if change(&s.next, &s.next.owners[i]); s.next != *w {
			yield(&s.next, format, i, n)
		}
	}
	for _, r := range w.sent {
		if r != 0 && (i < 3 || w.owners[i].pulled) { // a pull would bring the same together
			try("owner %d gets a copy of record %d", int(r), func(next *world, o *owner) { s.store(next, o, r) })
		}
	}
	for c := range s.calls {
		if w.owners[i].answers[c].release {
			try("owner %d gets the release of call %d", c, func(_ *world, o *owner) {
				o.answers[c].release = false
				s.with(o, func(a *Acceptor) { a.Release(now, prepareOf(c, w.calls[c].released)) })
			})
		}
	}
	if w.crashes < s.crashes {
		try("owner %d is the %d. to crash", int(w.crashes)+1, func(next *world, o *owner) {
			next.crashes, o.promises = next.crashes+1, s.promises.number(promises{floor: s.highest(o)})
		})
	}
	if p := s.promises.values[w.owners[i].promises]; s.sweeps && p.has {
		try("owner %d sweeps %d promise", 1, func(_ *world, o *owner) {
			if promise := (Promise{key, token, p.ballot}); promise.Closed(&s.records[o.record], w.horizonIf(o.recorded)) {
				s.with(o, func(a *Acceptor) { a.Forget(now, []Promise{promise}) })
			}
		})
	}
	if w.round > 0 {
		try("owner %d records the horizon above ballot %d, and purges", int(w.round), func(_ *world, o *owner) {
			if o.recorded = true; s.records[o.record].Gone(w.horizon()) {
				o.record = 0
			}
		})
	}
	for lost := 1; w.epoch == 1 && i > 2 && !w.owners[i].pulled && lost <= 2; lost++ {
		try("owner %d pulls, though %d was declared lost", lost, func(_ *world, o *owner) {
			o.pulled, o.record = true, s.join(o.record, s.joinOf(w, oldOwners&^(1<<lost)))
			s.with(o, func(a *Acceptor) {
				a.RaiseFloor(token, token, max(s.highest(&w.owners[0]), s.highest(&w.owners[3-lost])))
			})
		})
	}
}

func prepareOf(c int, ballot uint8) *Prepare {
	return &Prepare{Key: key, Token: token, Ballot: ballotOf(ballot), ID: uint64(c)}
}

func (s *search) stepsOfCall(w *world, c int, yield step) {
	k, kind := &w.calls[c], s.calls[c].kind
	try := func(format string, n int, change func(next *world) bool) {
		if s.next = *w; change(&s.next) {
			yield(&s.next, format, c, n)
		}
	}
	if k.phase == idle {
		begun := *w
		for other := range s.calls {
			if w.calls[other].phase == answered {
				begun.calls[c].after |= 1 << other
			}
		}
		w, k = &begun, &begun.calls[c]
	}
	if k.phase >= answered || s.moves != nil && s.moves[c] != w.epoch {
		return
	}
	for n := uint8(1); n <= s.stamps; n++ {
		switch {
		case (k.phase == idle || k.again) && (kind == plainPut || kind == plainDelete):
			try("call %d stamps its write below ballot %d", int(n), func(next *world) bool { return s.stampPlain(next, c, n) })
		case k.phase == idle && kind >= causalPut, k.again:
			for i := range 3 {
				try("call %d stamps its write below ballot %d", int(n), func(next *world) bool { return s.stampCausal(next, c, n, i) })
			}
		case n > k.ballot && k.tries < s.calls[c].tries && ballotOf(n) > s.records[k.own].Dot.Stamp && k.phase != reading:
			for i := range w.owners {
				try(takesBallot[i], int(n), func(next *world) bool { return w.members()>>i&1 == 1 && s.takeBallot(next, c, n, i) })
			}
		}
	}
	for i := range w.owners {
		if w.members()>>i&1 == 0 || w.owners[i].answers[c].given {
			continue
		}
		switch {
		case k.phase == idle && kind == get, k.phase == reading:
			try("call %d reads owner %d", i, func(next *world) bool { return s.read(next, c, i) })
		case k.phase == preparing:
			try("call %d has the promise of owner %d", i, func(next *world) bool { return s.prepare(next, c, i) })
		case k.phase == accepting, k.phase == writing:
			try("call %d has the vote of owner %d", i, func(next *world) bool { return s.vote(next, c, i) })
		}
	}
}

var takesBallot = func() (formats [mostOwners]string) {
	for i := range formats {
		formats[i] = "call %d takes ballot %d, and has the promise of owner " + strconv.Itoa(i)
	}
	return formats
}()

// takeBallot gives up what a call was waiting for, and has its first promise.
func (s *search) takeBallot(w *world, c int, n uint8, i int) bool {
	k := &w.calls[c]
	if k.phase == preparing {
		w.release(c)
	}
	w.enter(c, preparing)
	k.ballot, k.tries, k.sending, k.result = n, k.tries+1, 0, 0
	return s.prepare(w, c, i)
}

// release lets the releases of a call's prepare go. Earlier ones that are on their way are lost.
func (w *world) release(c int) {
	w.calls[c].released = 0
	for i := range w.owners {
		a := &w.owners[i].answers[c]
		if a.release = a.given; a.release {
			w.calls[c].released = w.calls[c].ballot
		}
	}
}

// found joins the answers of a call. It is not ok if a purge makes them doubtful.
func (s *search) found(w *world, c int) (f Found, ok bool) {
	read, firm := &s.reading, uint64(0)
	read.Reset(replica.Need{Count: mostOwners}, mostOwners)
	for i := range w.owners {
		switch a := w.owners[i].answers[c]; {
		case !a.given:
			continue
		case a.record == 0:
			read.Absent(i, w.horizonIf(a.recorded))
		default:
			read.Answer(i, s.records[a.record])
		}
		if !w.owners[i].answers[c].open || w.epoch == 1 && i > 2 || !defences.Firm {
			firm |= 1 << i
		}
	}
	f.Set, _ = read.Joined().Set()
	f.Ballot, f.Horizon, f.Chosen = ballotOf(w.calls[c].ballot), read.Horizon(), w.isMajority(read.HolderSet()&firm)
	if len(f.Siblings) > 1 {
		s.dropReplaced(w, c, &f)
	}
	return f, !read.Disputed()
}

// dropReplaced takes the seals from what a call has found whose values one of its answers has replaced.
func (s *search) dropReplaced(w *world, c int, f *Found) {
	for i := range w.owners {
		if trimmed := s.withoutReplaced(s.recordOf(f.Set), w.owners[i].answers[c].record); trimmed != 0 {
			f.Set, f.Chosen = s.sets[trimmed], false
		}
	}
}

// read is not ok if the call cannot end by it. That is as if it had begun with a ballot.
func (s *search) read(w *world, c, i int) bool {
	if w.calls[c].phase == idle {
		w.enter(c, reading)
	}
	o := &w.owners[i]
	s.with(o, func(a *Acceptor) {
		doubts := a.Doubts(a.Mark(), token, []byte(key), &s.records[o.record], w.horizonIf(o.recorded), clock)
		open := doubts.Contested || doubts.Floor
		o.answers[c] = answer{o.record, true, open, o.recorded && o.record == 0, false}
	})
	if !w.isMajority(w.gave(c)) {
		return !o.answers[c].open || w.epoch == 1 || !defences.Firm
	}
	f, ok := s.found(w, c)
	if w.calls[c].early && s.reading.SpansRound() && defences.SpannedRound {
		return false // the read that follows is one that begins after the round
	}
	w.calls[c].result = s.texts.number(textOf(f.Set))
	w.enter(c, answered)
	return ok && f.Chosen
}

func (s *search) prepare(w *world, c, i int) (promised bool) {
	o, p := &w.owners[i], prepareOf(c, w.calls[c].ballot)
	held := &s.records[o.record]
	if p.Ballot <= max(w.horizon(), held.Dot.Stamp) {
		return false
	}
	s.with(o, func(a *Acceptor) {
		p.Decided = func(status replica.Status, _ uint64) { promised = status == replica.OK }
		if a.Prepare(now, p); promised {
			o.answers[c] = answer{o.record, true, !a.Shown(p, held, w.horizonIf(o.recorded)), o.recorded && o.record == 0, o.answers[c].release}
		}
	})
	if promised && w.isMajority(w.gave(c)) {
		s.propose(w, c)
	}
	return promised
}

// propose acts on the promises of a majority.
func (s *search) propose(w *world, c int) {
	k := &w.calls[c]
	p := Proposal{Node: uint64(c)}
	if s.dropsReceipts {
		p.ReceiptsFrom = math.MaxUint64
	}
	for n := range s.stamps + 1 {
		if k.inDoubt>>n&1 == 1 {
			p.sent = append(p.sent, ballotOf(n))
		}
	}
	f, ok := s.found(w, c)
	next, d := between, choice{}
	switch fate, _ := p.Fate(&f); {
	case !ok:
	case fate == Applied, fate == Overwritten && s.calls[c].kind >= plainPut:
		next = answered
	case fate != Lost:
		next = unknown
	default:
		next, d = answered, s.decide(w, c, &f)
		if d.unknown {
			next = unknown
		}
	}
	k.result = s.texts.number(d.result)
	if next != answered {
		w.release(c)
		w.enter(c, next)
		return
	}
	facts := RoundFacts{
		Writes:   d.write != nil,
		Settled:  !d.seal && p.NeedsNoSeal(&f, s.calls[c].kind == get),
		Sealable: f.Sealable(),
	}
	switch facts.Next() {
	case RoundSendWrites:
		k.inDoubt |= 1 << k.ballot
		batch := NewBatch(f, p.Node, p.ReceiptsFrom)
		if s.calls[c].kind == sharedUpdate { // another call has its turn first, and a third one writes nothing
			batch.Next(2)
			batch.Write(Value{Sibling: vclock.Sibling{Value: []byte(textOf(f.Set) + "+")}})
			batch.Next(1)
			d.write.Value = []byte(textOf(batch.Set) + letter(c))
		}
		batch.Write(*d.write)
		k.sending = s.send(w, batch.Record())
	case RoundAnswer:
		w.release(c)
		s.chosen(w, c)
		return
	case RoundSendSeal:
		k.sending = s.send(w, f.Seal())
	default:
		w.release(c)
		w.enter(c, between)
		return
	}
	w.enter(c, accepting)
}

// chosen ends a call whose decision stands, unless that is to make its write anew.
func (s *search) chosen(w *world, c int) {
	if k := &w.calls[c]; s.texts.values[k.result] == anew {
		k.again, k.result, k.sending = true, 0, 0
		w.enter(c, between)
		return
	}
	w.enter(c, answered)
}

func (s *search) vote(w *world, c, i int) (voted bool) {
	k, o := &w.calls[c], &w.owners[i]
	r := &s.records[k.sending]
	var newer vclock.Dot
	if held := s.records[o.record].Dot; r.Dot.Less(held) {
		newer = held
	}
	if !s.store(w, o, k.sending) {
		return false
	}
	s.with(o, func(a *Acceptor) {
		if k.phase == accepting && newer.IsZero() {
			o.used |= s.traced(w, a, r)
		}
		if k.phase == accepting || !r.Causal {
			voted = a.Objection(token, r.Dot, newer, clock).IsZero()
			a.votes.slot(hashOf(token, r.Dot)).Store(0) // the acceptor stands for all owners, in all worlds
			return
		}
		open := a.Doubts(a.Mark(), token, []byte(key), &s.records[o.record], w.horizonIf(o.recorded), clock).Any()
		voted = (!open || !defences.CausalVotes) && !HasMissedBallot(s.sets[k.sending], s.sets[o.record])
	})
	if o.answers[c].given = true; w.isMajority(w.gave(c)) {
		s.chosen(w, c)
	}
	return voted
}

// traced gives the calls whose plain writes an owner tells as Used once it has stored r. The world keeps
// that in the place of the acceptor's traces.
func (s *search) traced(w *world, a *Acceptor, r *replica.Record) (calls uint16) {
	if !s.tracesUse {
		return 0
	}
	a.NoteBase(token, BaseOf(r))
	for c := range s.calls {
		if own := s.records[w.calls[c].own].Dot; !own.IsZero() && a.bases.find(token, own) == Used {
			calls |= 1 << c
		}
	}
	set, _ := r.Set()
	first, second := a.bases.slots(hashOf(token, headerOf(&set.Siblings[strongSibling(set)]).Since))
	*first, *second = trace{}, trace{}
	return calls
}

// use is what the majority that has answered a call says of its plain write.
func (w *world) use(c int) Use {
	var used uint64
	for i, o := range w.owners {
		used |= uint64(o.used>>c&1) << i
	}
	switch gave := w.gave(c); {
	case w.isMajority(gave & used):
		return Used
	case w.isMajority(gave &^ used):
		return Unused
	}
	return Untraced
}

func (s *search) stampPlain(w *world, c int, n uint8) bool {
	d := vclock.Dot{Stamp: ballotOf(n-1) + 1, Actor: uint64(20 + c)}
	k := &w.calls[c]
	if k.again && n <= k.ballot {
		return false
	}
	for i := range w.owners {
		w.owners[i].used &^= 1 << c
	}
	k.own, k.again = s.send(w, vclock.Plain(s.valueOf(c, d))), false
	k.sending = k.own
	w.enter(c, writing)
	return true
}

// stampCausal has owner i make a causal write of its copy. It replaces the first value that the key had.
func (s *search) stampCausal(w *world, c int, n uint8, i int) bool {
	k, o := &w.calls[c], &w.owners[i]
	d := vclock.Dot{Stamp: ballotOf(n-1) + 1, Actor: uint64(3 + c)}
	if !s.records[o.record].Dot.Less(d) || k.again && n <= k.ballot {
		return false
	}
	seen := VersionOf(s.first)
	if k.again {
		seen.Past = seen.Past.Add(s.records[k.own].Dot)
	}
	set, _ := Replace(s.sets[o.record], seen, s.valueOf(c, d))
	k.own, k.again = s.send(w, set), false
	k.sending = k.own
	w.enter(c, writing)
	return s.store(w, o, k.own)
}

// textOf is what callers see of a set: its values, in order.
func textOf(set vclock.Set) string {
	var values []string
	for _, s := range set.Siblings {
		if s = Shown(s); !s.Tombstone {
			values = append(values, string(s.Value))
		}
	}
	slices.Sort(values)
	return strings.Join(values, ",")
}
