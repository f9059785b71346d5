package topology

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A join is the state of a node that wants to become a member.
type join struct {
	wanted  bool
	taken   struct{ since, last time.Time } // told that the id is, without a pause
	denied  error
	seeds   []string  // known at the last look
	turn    int       // who of them is asked next
	tries   int       // since there was a new one
	last    time.Time // when one was asked
	again   time.Time
	pending []*Epoch // a chain that does not reach this node's own membership yet
}

// A joiner is a node that has asked this member to admit it. It is proposed for an
// epoch only after it has proven reachable at its address: see greet.
type joiner struct {
	Member
	asked   time.Time // last
	reached bool
	format  int // the highest that it reads
}

// Join starts to ask the seeds, one after the other, until this node is a member or is
// refused. It does nothing at a member.
func (a *Agent) Join(now time.Time) Effects {
	a.now = now
	if a.Current() == nil {
		a.join = join{wanted: true}
		a.tickJoin()
	}
	return a.effects()
}

// Found ends the join with a cluster of this node's own, whose first epoch Bootstrap made. It
// does nothing when a member has answered: there is a cluster to join.
func (a *Agent) Found(now time.Time, first *Epoch) Effects {
	a.now = now
	if j := &a.join; j.wanted && j.pending == nil && j.denied == nil {
		a.join = join{}
		a.learn(first)
		a.fx.Joined = true
	}
	return a.effects()
}

func (a *Agent) tickJoin() {
	j := &a.join
	if !j.wanted || a.cfg.Seeds == nil {
		return
	}
	seeds := slices.DeleteFunc(slices.Clone(a.cfg.Seeds()), func(s string) bool { return s == a.cfg.Self.Addr })
	if slices.ContainsFunc(seeds, func(s string) bool { return !slices.Contains(j.seeds, s) }) {
		if soon := j.last.Add(a.jitter(2 * retryFirst)); soon.Before(j.again) { // who was asked last may be about to answer
			j.again = soon
		}
		j.tries = 0
	}
	j.seeds = seeds
	if len(seeds) == 0 || a.now.Before(j.again) {
		return
	}
	ask := func(addr string) {
		a.send(addr, &message{kind: kindJoin, name: a.cfg.Name, from: a.cfg.Self})
	}
	var members []string
	for _, s := range seeds {
		if a.cfg.Outside != nil && a.cfg.Outside(s) {
			ask(s)
		} else {
			members = append(members, s)
		}
	}
	if len(members) > 0 {
		ask(members[j.turn%len(members)])
		j.turn++
	}
	j.last, j.again = a.now, a.now.Add(a.backoff(j.tries))
	j.tries++
}

// stepOutside takes a message at a node that is no member.
func (a *Agent) stepOutside(m *message) {
	if !a.join.wanted {
		return
	}
	switch m.kind {
	case kindRefused:
		why := refusal(m.code, m.text)
		upgrading := errors.Is(why, ErrHasData) && a.cfg.Upgraded != nil
		if upgrading || errors.Is(why, ErrTooManyLost) || (errors.Is(why, ErrNameTaken) && a.takenSince() < a.cfg.TakenFor) {
			a.join.denied = why
			return // ask again
		}
		a.join = join{}
		a.fx.Refused = why
	case kindChain:
		a.joinChain(m)
	}
}

// Denied is the reason why this node has not been admitted yet; it keeps retrying. It
// is nil before any answer.
func (a *Agent) Denied() error { return a.join.denied }

// takenSince is for how long this node is told that its id is taken.
func (a *Agent) takenSince() time.Duration {
	t := &a.join.taken
	if a.now.Sub(t.last) > 2*retryMost {
		t.since = a.now
	}
	t.last = a.now
	return a.now.Sub(t.since)
}

// joinChain gathers a chain from its first epoch on. It is adopted, whole, when it
// makes this node a member: until then the node may end up in another cluster.
func (a *Agent) joinChain(m *message) {
	j := &a.join
	for _, b := range m.epochs {
		e, err := DecodeEpoch(b)
		if err != nil {
			return
		}
		if (e.Number == 1 || e.Movable()) && (len(j.pending) == 0 || j.pending[0].Hash() != e.Hash()) {
			if e.Name != a.cfg.Name {
				return
			}
			j.pending = []*Epoch{e}
		} else if n := len(j.pending); n > 0 && e.follows(j.pending[n-1], j.pending[n-1].Hash()) {
			j.pending = append(j.pending, e)
		}
	}
	n := len(j.pending)
	switch {
	case n == 0:
	case j.pending[n-1].index(a.cfg.Self) >= 0:
		for _, e := range j.pending {
			a.learn(e)
		}
		a.join = join{}
		a.fx.Joined = true
		a.hear(m.from.Addr, m.epoch)
	case m.epoch > j.pending[n-1].Number:
		a.send(m.from.Addr, &message{kind: kindFetch, slot: j.pending[n-1].Number})
	}
}

// asked takes a request to join.
func (a *Agent) asked(m *message) {
	cur := a.Current()
	if (m.cluster != [16]byte{} && m.cluster != cur.Cluster) || m.name != cur.Name {
		a.refuse(m.from.Addr, ErrWrongCluster, "it is named "+cur.Name)
		return
	}
	if cur.Roles && !m.format4 {
		a.refuse(m.from.Addr, ErrIncompatible, "it is in format 4, which versions up to 0.3.0 cannot read; upgrade this node")
		return
	}
	if cur.Ballots && !m.format3 {
		a.refuse(m.from.Addr, ErrIncompatible, "it is in format 3, which versions up to 0.2.0 cannot read; upgrade this node")
		return
	}
	if cur.Movable() && !m.format2 {
		a.refuse(m.from.Addr, ErrIncompatible, "its members have changed, which version 0.1.0 cannot follow; upgrade this node")
		return
	}
	if cur.index(m.from) >= 0 {
		a.sendChain(m.from.Addr, 0)
		return
	}
	if a.me < 0 {
		return
	}
	if taken(cur, m.from) {
		a.askedToFollow(m)
		return
	}
	if i := slices.IndexFunc(a.joiners, func(j joiner) bool { return j.ID == m.from.ID || j.UID == m.from.UID }); i >= 0 {
		if j := a.joiners[i]; j.reached && !j.Is(m.from) {
			a.refuse(m.from.Addr, ErrNameTaken, "")
			return
		}
		a.joiners[i] = a.greet(a.joiners[i], m)
		return
	}
	a.hasData = a.hasData || cur.standsBy(m.from)
	if a.hasData && a.refusesWithData(joiner{Member: m.from, format: m.format()}) {
		return
	}
	if err := a.checkJoiner(m.from); err != nil {
		a.refuse(m.from.Addr, ErrIncompatible, err.Error())
		return
	}
	if len(a.joiners) == MaxJoiners {
		return
	}
	if len(a.joiners) == 0 {
		a.after = later(a.after, a.now.Add(a.batchWait()))
	}
	a.joiners = append(a.joiners, a.greet(joiner{}, m))
}

// checkJoiner fails if there is no placement with m.
func (a *Agent) checkJoiner(m Member) error {
	if !a.hasData {
		_, err := a.Current().next([]Member{m})
		return err
	}
	e, err := a.Current().Admit(m)
	// A standby changes no placement. There may be none without it either, as when all owners are stopping
	// and wait for it.
	if err != nil || e.OnHold(m.ID) || e.standsBy(m) {
		return err
	}
	_, _, err = e.Plan()
	return err
}

// foundData notes that the cluster has data, and refuses the joiners that it cannot move to.
func (a *Agent) foundData() {
	a.hasData = true
	a.joiners = slices.DeleteFunc(a.joiners, a.refusesWithData)
}

func (a *Agent) refusesWithData(j joiner) bool {
	older := a.older(a.Current(), 2)
	if j.format < 2 {
		older = append(older, j.ID)
	}
	if a.cfg.Upgraded == nil {
		older = []string{a.cfg.Self.ID}
	}
	if older != nil {
		a.refuse(j.Addr, ErrHasData, strings.Join(older, ", "))
	}
	return older != nil
}

// greet records a request to join; j is the previous entry of its sender, if any. Until that has
// proven reachable, it is sent the first epoch with an overstated chain length. That
// makes it ask for the rest, which is the proof.
func (a *Agent) greet(j joiner, request *message) joiner {
	m := request.from
	j = joiner{m, a.now, j.reached && j.Is(m) && j.Addr == m.Addr, request.format()}
	if !j.reached {
		first, _ := a.chain[0].AppendBinary(nil)
		a.send(m.Addr, &message{kind: kindChain, epoch: a.Current().Number + 1, epochs: [][]byte{first}})
	}
	return j
}

// reached notes that m has answered, and so is where it says.
func (a *Agent) reached(m Member) {
	for _, all := range [][]joiner{a.joiners, a.replacements} {
		for i := range all {
			if all[i].Is(m) && all[i].Addr == m.Addr {
				all[i].reached = true
			}
		}
	}
}

// askedToFollow handles a node's request to replace the member with the same id. While
// it is unknown whether that member is gone there is no answer, and the node retries.
func (a *Agent) askedToFollow(request *message) {
	m := request.from
	i := slices.IndexFunc(a.replacements, func(j joiner) bool { return j.ID == m.ID })
	old, ok := a.predecessor(m)
	gone := false
	sure := true
	if ok && (i < 0 || a.replacements[i].Is(m) || !a.replacements[i].reached) {
		gone, sure = a.gone(old)
	}
	switch cur := a.Current(); {
	case old.UID != 0 && a.nameFreed(old): // then the node joins as a new one
	case sure && !gone:
		a.refuse(m.Addr, ErrNameTaken, "")
	case !gone:
	case a.tooMany(m):
		a.refuse(m.Addr, ErrTooManyLost, "")
	case old.Node != m.Node && (!cur.Movable() || old.DataCenter != m.DataCenter):
		a.refuse(m.Addr, ErrIncompatible, fmt.Sprintf("it is to take the place of a node with another zone, data centre or weight: %q, %q, %v", old.Zone, old.DataCenter, old.Weight))
	case i >= 0:
		a.replacements[i] = a.greet(a.replacements[i], request)
	default:
		a.replacements = append(a.replacements, a.greet(joiner{}, request))
	}
}

// predecessor returns the member that m may replace once it is gone. That is never the
// local node, nor the only owner of some data.
func (a *Agent) predecessor(m Member) (old Member, ok bool) {
	cur := a.Current()
	known := slices.ContainsFunc(cur.Members, func(o Member) bool { return o.UID == m.UID })
	old, ok = cur.Member(m.ID)
	return old, ok && !known && (cur.Ring.Replicated() || old.Weight == 0) && !old.Is(a.cfg.Self) && !a.nameFreed(old)
}

// nameFreed reports whether a member is about to be dismissed without having to answer.
func (a *Agent) nameFreed(m Member) bool { return a.Current().Standing(a.Current().index(m)).Lost }

// gone is Config.Gone.
func (a *Agent) gone(m Member) (gone, sure bool) {
	if a.cfg.Gone == nil {
		return false, true
	}
	return a.cfg.Gone(m)
}

// mayFollow reports whether a node may take the place of the member of its id now.
func (a *Agent) mayFollow(m Member) bool {
	old, ok := a.predecessor(m)
	if !ok {
		return false
	}
	gone, _ := a.gone(old)
	return gone && !a.tooMany(m)
}

// tooMany reports whether admitting these replacements would leave a majority of a
// partition's owners without data, overall or in one data centre. The replaced
// directories may be merely unreachable, and would still form a quorum among
// themselves. A data centre's only owner is exempt: it gets its data from the other
// data centres.
func (a *Agent) tooMany(replacements ...Member) bool {
	cur := a.Current()
	empty := make([]bool, len(cur.Members))
	for i, m := range cur.Members {
		empty[i] = (cur.Standing(i).Lost && !cur.Standing(i).Expelled) || (a.Follows(m) && a.cfg.Whole != nil && !a.cfg.Whole(m))
	}
	for _, h := range replacements {
		if i := cur.Ring.Index(h.ID); i >= 0 {
			empty[i] = true
		}
	}
	nodes := cur.Ring.Nodes()
	for p := range cur.Ring.Partitions() {
		owners := cur.Ring.Owners(p)
		lost := 0
		for _, i := range owners {
			if !empty[i] {
				continue
			}
			lost++
			near, nearLost := 0, 0
			for _, j := range owners {
				if nodes[j].DataCenter == nodes[i].DataCenter {
					near++
					if empty[j] {
						nearLost++
					}
				}
			}
			if near > 1 && nearLost > near/2 {
				return true
			}
		}
		if lost > len(owners)/2 {
			return true
		}
	}
	return false
}

// Follows reports whether a member is the replacement of a lost directory.
func (a *Agent) Follows(m Member) bool { return len(Former(a.chain, m)) > 0 }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// taken reports whether a member other than m has its id or its UID.
func taken(e *Epoch, m Member) bool {
	return slices.ContainsFunc(e.Members, func(o Member) bool { return o.ID == m.ID || o.UID == m.UID }) && e.index(m) < 0
}

func (a *Agent) refuse(addr string, why error, text string) {
	a.send(addr, &message{kind: kindRefused, code: refusalCode(why), text: text})
}

func (a *Agent) refuseAll(why error, text string) {
	for _, j := range a.joiners {
		a.refuse(j.Addr, why, text)
	}
	a.joiners = nil
}
