package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/wording"
)

const (
	rollCallInterval = 250 * time.Millisecond
	// rollCallAnswerTTL is how long a node counts as present after it has answered a bootstrap poll (roll call).
	// After failed attempts to bootstrap, the time grows up to maxRollCallAnswerTTL.
	rollCallAnswerTTL    = 3 * time.Second
	maxRollCallAnswerTTL = 30 * time.Second
)

// A rollCall discovers the nodes that can form a new cluster, by polling their addresses. Each answer repeats the
// polled address, which reveals when several addresses lead to the same node.
type rollCall struct {
	survey     Survey
	nextCallAt time.Time
	// advertised maps the advertised address of each discovered node to the time of that node's last message. It
	// holds at most MaxJoiners entries.
	advertised map[string]time.Time
	// answers maps each polled address to its latest answer.
	answers map[string]rollCallAnswer
}

// A rollCallAnswer describes a node that has answered a discovery poll during bootstrap.
type rollCallAnswer struct {
	Member
	terms Terms
	// clusterExists is set if the node knows of an existing cluster.
	clusterExists bool
	at            time.Time
}

// tickRollCall periodically polls the seeds and the advertised address of every node that has been heard from.
func (a *Agent) tickRollCall() {
	r := &a.bootstrap.rollCall
	if a.now.Before(r.nextCallAt) {
		return
	}
	r.nextCallAt = a.now.Add(rollCallInterval)
	r.survey = a.cfg.Survey()
	a.cfg.Terms.Source = r.survey.Source
	countsFor := min(a.withBootstrapBackoff(rollCallAnswerTTL), maxRollCallAnswerTTL)
	maps.DeleteFunc(r.advertised, func(_ string, at time.Time) bool { return a.now.Sub(at) > countsFor })
	maps.DeleteFunc(r.answers, func(_ string, p rollCallAnswer) bool { return a.now.Sub(p.at) > countsFor })
	r.answers[a.cfg.Self.Addr] = rollCallAnswer{Member: a.cfg.Self, terms: a.cfg.Terms, at: a.now}
	addrs := slices.AppendSeq(slices.Clone(r.survey.Addrs), maps.Keys(r.advertised))
	slices.Sort(addrs)
	for _, addr := range slices.Compact(addrs) {
		a.sendRollCall(addr)
	}
}

func (a *Agent) sendRollCall(addr string) {
	if addr != a.cfg.Self.Addr && len(addr) <= 255 {
		a.send(addr, &message{kind: kindRollCall, name: a.cfg.Name, text: addr})
	}
}

// answerRollCall answers a bootstrapping node's discovery poll, whether or not this node is a member. The request
// may come from this node itself, through another of its addresses.
func (a *Agent) answerRollCall(m *message) {
	answer := &message{
		kind:  kindRollCallReply,
		from:  a.cfg.Self,
		name:  a.cfg.Name,
		text:  m.text,
		terms: a.cfg.Terms,
		flag:  a.bootstrap.clusterExists,
	}
	switch cur := a.Current(); {
	case m.name != a.cfg.Name:
	case m.from.Is(a.cfg.Self):
		a.recordDiscoveredPeer(answer)
	case cur != nil && cur.memberIndex(m.from) >= 0:
		// The sender is a member, but has missed the announcement of the first epoch.
		a.sendEpochsAfter(m.from.Addr, 0)
	default:
		a.send(m.from.Addr, answer)
	}
}

// recordDiscoveredPeer records a node that was discovered during bootstrap: the sender of a poll, a reply to a poll,
// or a join request.
func (a *Agent) recordDiscoveredPeer(m *message) {
	r := &a.bootstrap.rollCall
	if m.name != a.cfg.Name || checkMember(m.from) != nil {
		return
	}
	if _, known := r.advertised[m.from.Addr]; known || len(r.advertised) < MaxJoiners {
		r.advertised[m.from.Addr] = a.now
		if !known {
			a.sendRollCall(m.from.Addr)
		}
	}
	if _, told := r.advertised[m.text]; m.kind == kindRollCallReply && (told || slices.Contains(r.survey.Addrs, m.text)) {
		r.answers[m.text] = rollCallAnswer{m.from, m.terms, m.flag, a.now}
	}
}

// votersForNewCluster returns the seeds that may vote on forming a new cluster, or an error that explains why this node
// must wait.
//
// To keep two clusters from forming, the required number of votes (Terms.Expect) must be a majority of the seeds
// (rule: one-founding). If owners are chosen automatically (see [Policy]), the number of nodes is not known in
// advance, and every seed must vote.
func (a *Agent) votersForNewCluster() (voters []Member, err error) {
	r := &a.bootstrap.rollCall
	terms := a.cfg.Terms
	if r.survey.Wait != nil {
		return nil, r.survey.Wait
	}
	for _, addr := range r.survey.Addrs {
		p := r.answers[addr]
		// Seeds may differ in having a volume. Those that have one become the first owners.
		p.terms.Policy.Persistent = terms.Policy.Persistent && p.terms.Policy.Owners > 0
		switch same := slices.IndexFunc(voters, func(m Member) bool { return m.ID == p.ID || m.UID == p.UID }); {
		case p.clusterExists:
			return nil, fmt.Errorf("topology: the seed %s has met a member of a cluster; "+
				"start the members, or if they are permanently gone, restart that seed", addr)
		case !r.isNodeReachable(addr):
		case p.terms.Expect == 0:
			return nil, wording.Errorf("topology: the seed %s has no {Expect|--expect}, or was a member and has lost its data; "+
				"set {Expect|--expect} at all seeds, or start the other members", addr)
		case p.terms.Source != terms.Source:
			return nil, wording.Errorf("topology: the seed %s does not restore the same as this node yet; "+
				"if this persists, see its log, "+
				"and give all nodes the same {RestoreFrom and Archive|--restore-from, --at and --archive}", addr)
		case p.terms != terms:
			return nil, fmt.Errorf("topology: the seed %s has %+v and this node %+v; give all nodes the same", addr, p.terms, terms)
		case same < 0:
			voters = append(voters, p.Member)
		case voters[same] != p.Member:
			return nil, fmt.Errorf("topology: the nodes at %s and %s are both %q; give each its own node id and directory",
				voters[same].Addr, p.Addr, p.ID)
		}
	}
	absent := r.unreachableSeeds()
	ipv6 := slices.DeleteFunc(slices.Clone(r.survey.Addrs), func(addr string) bool { return !strings.HasPrefix(addr, "[") })
	// A name with A and AAAA records may list each node twice. Its silent addresses count nevertheless, because they may
	// just as well be the members of a cluster.
	listsEachTwice := 2*len(ipv6) == len(r.survey.Addrs)
	switch maxNodes := len(voters) + len(absent); {
	case listsEachTwice && len(absent) >= len(ipv6) && len(absent) > 0 && (terms.Policy.Owners > 0 || terms.Expect <= maxNodes/2):
		return nil, fmt.Errorf("topology: the seeds have as many IPv4 as IPv6 addresses, and those at %s do not answer; "+
			"have each node listen on both families, using an address without a host such as :7470, "+
			"or use seeds of one family", strings.Join(absent, ", "))
	case terms.Policy.Owners > 0 && len(absent) > 0:
		return nil, fmt.Errorf("topology: the seeds at %s do not answer, and may be members of a cluster; "+
			"start them, or if they are permanently gone, take them out of the seeds "+
			"(Kubernetes lists the pod of a lost machine as Terminating: delete it by force, with 'kubectl delete pod')",
			strings.Join(absent, ", "))
	case terms.Policy.Owners == 0 && terms.Expect <= maxNodes/2:
		return nil, wording.Errorf("topology: {Expect|--expect} is %d and the seeds name up to %d nodes, which could form two clusters; "+
			"set it to at least %d, or name fewer seeds", terms.Expect, maxNodes, maxNodes/2+1)
	case !slices.ContainsFunc(voters, a.cfg.Self.Is):
		return nil, fmt.Errorf("topology: this node, at %s, is not among the seeds and does not count; "+
			"it is waiting for %d of them to form the cluster", a.cfg.Self.Addr, terms.Expect)
	case maxNodes < terms.Expect:
		return nil, wording.Errorf("topology: {Expect|--expect} is %d and the seeds name only %d so far; "+
			"start more nodes, and make sure that the seeds name them before they are ready", terms.Expect, maxNodes)
	case len(voters) < terms.Expect:
		return nil, fmt.Errorf("topology: %d of the %d expected nodes answer; "+
			"start those at %s, or check the addresses that they advertise",
			len(voters), terms.Expect, strings.Join(absent, ", "))
	}
	if err := r.checkEnoughVolumes(voters, terms.N); err != nil {
		return nil, err
	}
	return voters, nil
}

// selectWithVolumes returns the nodes that can own data and have declared a volume.
func (r *rollCall) selectWithVolumes(nodes []Member) []Member {
	return slices.DeleteFunc(slices.Clone(nodes), func(m Member) bool {
		return m.Weight == 0 || !r.answers[m.Addr].terms.Policy.Persistent
	})
}

// checkEnoughVolumes returns an error if the voters differ in having a volume, and too few have one to hold all replicas.
// Otherwise one stray seed with a volume would get the only copy of each key.
func (r *rollCall) checkEnoughVolumes(voters []Member, replicas int) error {
	withVolumes := r.selectWithVolumes(voters)
	lacksVolume := func(m Member) bool { return m.Weight > 0 && !slices.Contains(withVolumes, m) }
	if len(withVolumes) == 0 || len(withVolumes) >= replicas || !slices.ContainsFunc(voters, lacksVolume) {
		return nil
	}
	return wording.Errorf("topology: the seeds that declare a volume become the first owners, and only %d of the %d needed declare one; "+
		"start more with a volume and {Persistent|--persistent}, or leave that setting out everywhere", len(withVolumes), replicas)
}

// isNodeReachable reports whether a node answers both at addr and at the address that it advertises.
func (r *rollCall) isNodeReachable(addr string) bool {
	p, ok := r.answers[addr]
	return ok && r.answers[p.Addr].Member == p.Member
}

// unreachableSeeds returns the addresses of the seeds that do not answer.
func (r *rollCall) unreachableSeeds() []string {
	return slices.DeleteFunc(slices.Clone(r.survey.Addrs), r.isNodeReachable)
}

// reachableNodes returns the voters and the other reachable nodes discovered during bootstrap, sorted by ID. If two
// nodes share an ID or UID, only the first is included.
func (r *rollCall) reachableNodes(voters []Member) []Member {
	all := slices.Clone(voters)
	for _, addr := range slices.Sorted(maps.Keys(r.answers)) {
		p := r.answers[addr]
		conflicts := func(m Member) bool { return m.ID == p.ID || m.UID == p.UID }
		if r.isNodeReachable(addr) && !p.clusterExists && !slices.ContainsFunc(all, conflicts) {
			all = append(all, p.Member)
		}
	}
	slices.SortFunc(all, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return all
}
