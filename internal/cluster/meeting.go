package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
)

// A node that is no member finds out here which cluster its seeds mean. It deals with that one
// alone, and with none if they mean several (rule: one-cluster).

// meetWithin is how long silent seeds may take to tell their cluster before others are asked.
const meetWithin = 2 * time.Second

// A meeting is what a node that is no member knows of its seeds. The loop owns it.
type meeting struct {
	// clusters has what each seed last was a member of, by the address that it gives. One that
	// falls silent stays: its cluster may yet admit this node.
	clusters map[string][16]byte
	until    time.Time // of the wait for silent seeds
	heardAll bool      // each seed has answered or failed, or that wait is over
	chosen   [16]byte  // the cluster that this node has answered
	// metMember says that some member has been heard of, after which the agent forms no cluster.
	metMember bool
	// memberBoots are the processes that have spoken as members, perhaps after their handshakes.
	memberBoots map[uint64]bool
}

// meetSeeds takes in what the handshakes with the seeds have told.
func (m *members) meetSeeds(now time.Time) {
	if m.View() != nil {
		return
	}
	meet := &m.meeting
	if meet.until.IsZero() {
		meet.until = now.Add(meetWithin)
	}
	silent := m.seeds.unanswered()
	for _, addr := range m.seeds.addrs() {
		p := m.mux.Peer(addr)
		id := p.Remote()
		silent = silent || id.Node == "" && p.Err() == nil
		if id.Cluster != [16]byte{} && m.seeds.vouch(addr, id.Cluster) {
			meet.clusters[id.Addr] = id.Cluster
		}
	}
	meet.heardAll = meet.heardAll || !silent || !now.Before(meet.until)
}

// sole gives the cluster of the seeds, zero if none is a member, and reports false if there are several.
func (meet *meeting) sole() (cluster [16]byte, ok bool) {
	for _, c := range meet.clusters {
		if cluster != [16]byte{} && c != cluster {
			return [16]byte{}, false
		}
		cluster = c
	}
	return cluster, true
}

// answering are the seeds with a connection, through which this node may join now.
func (m *members) answering() (all []string) {
	sole, _ := m.meeting.sole()
	for _, addr := range m.seeds.addrs() {
		id := m.mux.Peer(addr).Remote()
		wanted := id.Cluster == [16]byte{} || id.Cluster == sole && m.meeting.heardAll
		if wanted && id.Node != "" && id.Boot != m.store.Self.Actor && m.seeds.vouch(addr, id.Cluster) {
			all = append(all, addr)
		}
	}
	return all
}

// heeds reports whether the agent is to get a message. No cluster admits a node that does not
// answer it, so this also holds back one that a seed has joined since its handshake.
func (m *members) heeds(msg []byte) bool {
	if m.View() != nil {
		return true
	}
	meet := &m.meeting
	from, cluster := topology.Sender(msg)
	if cluster == [16]byte{} {
		return true
	}
	m.meetSeeds(run.Now())
	meet.metMember = true
	isSender := func(addr string) bool { return m.mux.Peer(addr).Remote().Addr == from && m.seeds.vouch(addr, cluster) }
	for _, addr := range m.seeds.addrs() {
		if isSender(addr) {
			meet.clusters[from] = cluster
			meet.memberBoots[m.mux.Peer(addr).Remote().Boot] = true
		}
	}
	if sole, ok := meet.sole(); ok {
		meet.chosen = sole
	}
	return len(meet.clusters) == 0 || cluster == meet.chosen
}

// conflict names the seeds of each cluster, if there are several.
func (meet *meeting) conflict() error {
	if _, ok := meet.sole(); ok {
		return nil
	}
	byCluster := map[[16]byte][]string{}
	for _, addr := range slices.Sorted(maps.Keys(meet.clusters)) {
		byCluster[meet.clusters[addr]] = append(byCluster[meet.clusters[addr]], addr)
	}
	var groups []string
	for cluster, addrs := range byCluster {
		groups = append(groups, fmt.Sprintf("%s in cluster %x", strings.Join(addrs, " and "), cluster[:4]))
	}
	slices.Sort(groups)
	return wording.Errorf("the seeds belong to %d different clusters, so this node joins none: %s; start it with the {Options.Seeds|--seeds} of one", len(groups), strings.Join(groups, ", "))
}

var errBelongs = wording.Errorf("this node belongs to a cluster and forms no other; start the members, or name one in {Options.Seeds|--seeds}, or if all are gone for good, start with an empty directory")

// noteWhyOutside leaves for NotReady why the node is no member.
func (m *members) noteWhyOutside() {
	denied, waiting := m.agent.Denied(), m.agent.Waiting()
	if err := m.meeting.conflict(); err != nil {
		denied, waiting = nil, err
	} else if m.seeds.home.Load() != nil && len(m.meeting.clusters) == 0 {
		waiting = errBelongs
	}
	m.denied.Store(orNil(denied))
	m.waiting.Store(orNil(waiting))
}

func orNil(err error) *error {
	if err == nil {
		return nil
	}
	return &err
}
