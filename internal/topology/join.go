package topology

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// joinState is the state of a node that is trying to become a member.
type joinState struct {
	wanted bool
	// nameTaken records when the cluster began to refuse this node because its ID is in use, and when it last did
	// so.
	nameTaken struct{ since, lastRefusedAt time.Time }
	denied    error
	// seeds holds the seed addresses as of the last tick.
	seeds []string
	// nextSeed selects the seed to ask next, in round-robin order.
	nextSeed int
	// tries counts the join requests sent, for backoff. It is reset when a new seed appears.
	tries      int
	lastSentAt time.Time
	retryAt    time.Time
	// pending buffers the epochs received while joining. They are adopted once this node is a member in the newest
	// of them.
	pending []*Epoch
}

// A joiner is a node that has asked this member to admit it. The member proposes to add the node only after
// reaching it at its advertised address.
type joiner struct {
	Member
	lastRequestAt time.Time
	reachable     bool
}

// Join starts asking the seeds in turn, until this node is admitted or refused. It does nothing if the node is
// already a member.
func (a *Agent) Join(now time.Time) Effects {
	a.now = now
	if a.Current() == nil {
		a.join = joinState{wanted: true}
		a.tickJoin()
	}
	return a.takeEffects()
}

// Found creates (founds) a new cluster from firstEpoch, the result of Bootstrap, and stops trying to join. It does
// nothing if a member of an existing cluster has already answered a join request.
func (a *Agent) Found(now time.Time, firstEpoch *Epoch) Effects {
	a.now = now
	if j := &a.join; j.wanted && j.pending == nil && j.denied == nil {
		a.join = joinState{}
		a.learnEpoch(firstEpoch)
		a.fx.Joined = true
	}
	return a.takeEffects()
}

func (a *Agent) tickJoin() {
	j := &a.join
	if !j.wanted || a.cfg.Seeds == nil {
		return
	}
	seeds := slices.DeleteFunc(slices.Clone(a.cfg.Seeds()), func(s string) bool { return s == a.cfg.Self.Addr })
	if slices.ContainsFunc(seeds, func(s string) bool { return !slices.Contains(j.seeds, s) }) {
		if soon := j.lastSentAt.Add(a.jitter(2 * initialRetryDelay)); soon.Before(j.retryAt) {
			// A new seed has appeared, so retry early. Still leave a moment for the reply to the previous request.
			j.retryAt = soon
		}
		j.tries = 0
	}
	j.seeds = seeds
	if len(seeds) == 0 || a.now.Before(j.retryAt) {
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
		ask(members[j.nextSeed%len(members)])
		j.nextSeed++
	}
	j.lastSentAt = a.now
	j.retryAt = a.now.Add(a.backoff(j.tries))
	j.tries++
}

// handleMessageAsJoiner handles a reply to this node's join request.
func (a *Agent) handleMessageAsJoiner(m *message) {
	if !a.join.wanted {
		return
	}
	switch m.kind {
	case kindRefused:
		why := joinRefusalError(m.code, m.text)
		if errors.Is(why, ErrTooManyLost) || (errors.Is(why, ErrNameTaken) && a.recordNameTakenRefusal() < a.cfg.TakenFor) {
			a.join.denied = why
			// The refusal may be temporary, so keep asking.
			return
		}
		a.join = joinState{}
		a.fx.Refused = why
	case kindChain:
		a.handleEpochsWhileJoining(m)
	}
}

// Denied returns the latest temporary refusal of this node's join request, or nil if there was none. The agent
// keeps retrying after such a refusal.
func (a *Agent) Denied() (joinRefusal error) { return a.join.denied }

// recordNameTakenRefusal records that the cluster has refused this node's join because its ID is in use (ErrNameTaken). It
// returns how long such refusals have continued.
func (a *Agent) recordNameTakenRefusal() (refusedFor time.Duration) {
	t := &a.join.nameTaken
	if a.now.Sub(t.lastRefusedAt) > 2*maxRetryDelay {
		t.since = a.now
	}
	t.lastRefusedAt = a.now
	return a.now.Sub(t.since)
}

// handleEpochsWhileJoining buffers the cluster's epochs, oldest first. It adopts them only once this node is a
// member in the newest epoch. Until then, the node could still end up in another cluster.
func (a *Agent) handleEpochsWhileJoining(m *message) {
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
		} else if n := len(j.pending); n > 0 && e.isDirectSuccessorOf(j.pending[n-1], j.pending[n-1].Hash()) {
			j.pending = append(j.pending, e)
		}
	}
	n := len(j.pending)
	switch {
	case n == 0:
	case j.pending[n-1].memberIndex(a.cfg.Self) >= 0:
		for _, e := range j.pending {
			a.learnEpoch(e)
		}
		a.join = joinState{}
		a.fx.Joined = true
		a.fetchPeerEpochIfNewer(m.from.Addr, m.epoch)
	case m.epoch > j.pending[n-1].Number:
		a.send(m.from.Addr, &message{kind: kindFetch, slot: j.pending[n-1].Number})
	}
}

// handleJoinRequest queues or refuses a node that asks to join.
func (a *Agent) handleJoinRequest(m *message) {
	cur := a.Current()
	if (m.cluster != [16]byte{} && m.cluster != cur.Cluster) || m.name != cur.Name {
		a.refuseJoin(m.from.Addr, ErrWrongCluster, "it is named "+cur.Name)
		return
	}
	if cur.memberIndex(m.from) >= 0 {
		a.sendEpochsAfter(m.from.Addr, 0)
		return
	}
	if a.selfIndex < 0 {
		return
	}
	if isIdentityTaken(cur, m.from) {
		a.handleReplaceRequest(m)
		return
	}
	if i := slices.IndexFunc(a.joiners, func(j joiner) bool { return j.ID == m.from.ID || j.UID == m.from.UID }); i >= 0 {
		if j := a.joiners[i]; j.reachable && !j.Is(m.from) {
			a.refuseJoin(m.from.Addr, ErrNameTaken, "")
			return
		}
		a.joiners[i] = a.recordJoinRequest(a.joiners[i], m)
		return
	}
	a.hasData = a.hasData || cur.joinsAsStandby(m.from)
	if err := a.checkJoiner(m.from); err != nil {
		a.refuseJoin(m.from.Addr, ErrIncompatible, err.Error())
		return
	}
	if len(a.joiners) == MaxJoiners {
		return
	}
	if len(a.joiners) == 0 {
		a.nextAttemptAt = laterTime(a.nextAttemptAt, a.now.Add(a.delayToCollectJoiningNodes()))
	}
	a.joiners = append(a.joiners, a.recordJoinRequest(joiner{}, m))
}

// checkJoiner returns an error if no valid ring can be built that includes m.
func (a *Agent) checkJoiner(m Member) error {
	if !a.hasData {
		_, err := a.Current().withNewOwners([]Member{m})
		return err
	}
	e, err := a.Current().Admit(m)
	// If the node takes no data yet, do not test whether a rebalancing can be planned. A failure would wrongly keep
	// the node out. For example, planning can fail while all owners are shutting down and waiting for that node to
	// take over.
	if err != nil || e.OnHold(m.ID) || e.joinsAsStandby(m) {
		return err
	}
	_, _, err = e.Plan()
	return err
}

// recordJoinRequest updates what is known about a joining node from its latest request, and returns the result.
//
// If the node has not yet answered at its advertised address, recordJoinRequest sends a probe there. To provoke an
// answer, the probe pretends that a newer epoch exists, which the node then asks for.
func (a *Agent) recordJoinRequest(entry joiner, request *message) joiner {
	m := request.from
	entry = joiner{m, a.now, entry.reachable && entry.Is(m) && entry.Addr == m.Addr}
	if !entry.reachable {
		first, _ := a.chain[0].AppendBinary(nil)
		a.send(m.Addr, &message{kind: kindChain, epoch: a.Current().Number + 1, epochs: [][]byte{first}})
	}
	return entry
}

// markJoinerReachable records that the joiner m has answered at its advertised address.
func (a *Agent) markJoinerReachable(m Member) {
	for _, all := range [][]joiner{a.joiners, a.replacements} {
		for i := range all {
			if all[i].Is(m) && all[i].Addr == m.Addr {
				all[i].reachable = true
			}
		}
	}
}

// handleReplaceRequest handles a node's request to replace the member with the same ID. It sends no reply until it
// is certain whether that member is down. The node keeps retrying meanwhile.
func (a *Agent) handleReplaceRequest(request *message) {
	m := request.from
	i := slices.IndexFunc(a.replacements, func(j joiner) bool { return j.ID == m.ID })
	old, ok := a.memberToReplace(m)
	gone := false
	sure := true
	if ok && (i < 0 || a.replacements[i].Is(m) || !a.replacements[i].reachable) {
		gone, sure = a.isMemberDown(old)
	}
	switch cur := a.Current(); {
	case old.UID != 0 && a.isDeclaredLost(old):
		// Send no reply. The old member is about to be removed, and a later retry will admit the sender as a new
		// member.
	case sure && !gone:
		a.refuseJoin(m.Addr, ErrNameTaken, "")
	case !gone:
	case a.wouldLoseMajority(m):
		a.refuseJoin(m.Addr, ErrTooManyLost, "")
	case old.Node != m.Node && (!cur.Movable() || old.DataCenter != m.DataCenter):
		a.refuseJoin(m.Addr, ErrIncompatible,
			fmt.Sprintf("it would replace a node with a different zone, data centre or weight: %q, %q, %v",
				old.Zone, old.DataCenter, old.Weight))
	case i >= 0:
		a.replacements[i] = a.recordJoinRequest(a.replacements[i], request)
	default:
		a.replacements = append(a.replacements, a.recordJoinRequest(joiner{}, request))
	}
}

// memberToReplace returns the existing member that has the same ID as the joining node m. ok reports whether m may
// replace that member once the member is down. The local node cannot be replaced, nor can a member that may hold
// the only copy of some data.
func (a *Agent) memberToReplace(m Member) (old Member, ok bool) {
	cur := a.Current()
	known := slices.ContainsFunc(cur.Members, func(o Member) bool { return o.UID == m.UID })
	old, ok = cur.Member(m.ID)
	return old, ok && !known && (cur.Ring.Replicated() || old.Weight == 0) && !old.Is(a.cfg.Self) && !a.isDeclaredLost(old)
}

// isDeclaredLost reports whether the current epoch marks m as permanently gone.
func (a *Agent) isDeclaredLost(m Member) bool {
	return a.Current().Standing(a.Current().memberIndex(m)).Lost
}

// isMemberDown reports whether member m is down and may be replaced, and whether that answer is certain.
func (a *Agent) isMemberDown(m Member) (isDown, isCertain bool) {
	if a.cfg.Gone == nil {
		return false, true
	}
	return a.cfg.Gone(m)
}

// mayReplaceMember reports whether m may now replace the member with the same ID.
func (a *Agent) mayReplaceMember(m Member) bool {
	old, ok := a.memberToReplace(m)
	if !ok {
		return false
	}
	gone, _ := a.isMemberDown(old)
	return gone && !a.wouldLoseMajority(m)
}

// wouldLoseMajority reports whether replacing the given members with empty nodes would leave a majority of some
// partition's owners without data. That is unsafe: the old nodes may still be running behind a network partition,
// and form a quorum of their own.
//
// The same check applies within each data centre that has several owners of the partition. A data centre's sole
// owner is exempt, because it can recover from the other data centres.
func (a *Agent) wouldLoseMajority(replacements ...Member) bool {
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
		for _, i := range owners {
			if !empty[i] {
				continue
			}
			isNear := func(j int32) bool { return nodes[j].DataCenter == nodes[i].DataCenter }
			near := countMembers(owners, isNear)
			nearLost := countMembers(owners, func(j int32) bool { return isNear(j) && empty[j] })
			if near > 1 && nearLost > near/2 {
				return true
			}
		}
		lost := countMembers(owners, func(i int32) bool { return empty[i] })
		if lost > len(owners)/2 {
			return true
		}
	}
	return false
}

// Follows reports whether m has replaced an earlier member with the same ID whose data directory was lost.
func (a *Agent) Follows(m Member) (isReplacement bool) { return len(Former(a.chain, m)) > 0 }

func laterTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// isIdentityTaken reports whether another member has m's ID or UID.
func isIdentityTaken(e *Epoch, m Member) bool {
	return slices.ContainsFunc(e.Members, func(o Member) bool { return o.ID == m.ID || o.UID == m.UID }) && e.memberIndex(m) < 0
}

func (a *Agent) refuseJoin(addr string, why error, text string) {
	a.send(addr, &message{kind: kindRefused, code: joinRefusalCode(why), text: text})
}

func (a *Agent) refuseAllJoiners(why error, text string) {
	for _, j := range a.joiners {
		a.refuseJoin(j.Addr, why, text)
	}
	a.joiners = nil
}
