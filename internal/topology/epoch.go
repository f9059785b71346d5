package topology

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"example.com/kvstore/ring"
)

// MaxNameBytes is the maximum length of a cluster name, node ID or address. The limits of package ring also apply.
const MaxNameBytes = ring.MaxNameBytes

// A Member is a node of a cluster.
type Member struct {
	ring.Node
	// Addr is the address at which peers reach the member.
	Addr string
	// UID is the random, durable identity of the member's data directory.
	UID uint64
}

// Is reports whether m and o are the same node with the same data directory.
func (m Member) Is(o Member) bool { return m.ID == o.ID && m.UID == o.UID }

// An Epoch is one agreed state of a cluster: its members and who owns what. It is
// immutable. Epochs form a chain: each names the hash of the one before.
type Epoch struct {
	// Cluster is the random ID of the cluster.
	Cluster [16]byte
	// Name is the name of the cluster.
	Name string
	// Number is the epoch's sequence number, starting at 1.
	Number uint64
	// Prev is the Hash of the previous epoch. It is zero in the first epoch.
	Prev [32]byte
	// Members is sorted by ID. Members[i].Node equals Ring.Nodes()[i].
	Members []Member
	// Sloppy enables sloppy quorums: a hint that is stored for an unavailable owner may count as that owner's
	// acknowledgement of a write.
	Sloppy bool
	// Policy controls the automatic choice of which members own data.
	Policy Policy
	// Origin identifies the backup that the cluster was restored from. It is opaque to this package and never
	// changes.
	Origin string
	// Ring assigns partitions to owners. During a Move it holds the old owners.
	Ring *ring.Ring

	// The remaining fields track membership changes that move data. They are zero until the first such change; see
	// [Epoch.Movable].

	// Standings holds the state of each member, in the order of Members.
	Standings []Standing
	// GoalN is the target number of replicas.
	GoalN int
	// Move is the rebalancing in progress, or nil.
	Move *Move
	// Holds lists the joining nodes whose data transfer is postponed, sorted by ID.
	Holds []Hold
	// Intent holds opaque bytes with which the members can agree on a task that only one of them should perform.
	Intent []byte

	// oldFormat is 1, 2 or 3 if the epoch was decoded from that format, and otherwise 0. See oldformats.go.
	oldFormat int
}

// Bootstrap returns the first epoch of a new cluster whose only member is self, which must have a weight above 0.
// The partition and replica counts are passed to ring.New.
func Bootstrap(cluster [16]byte, name string, self Member, partitions, replicas int, sloppy bool) (*Epoch, error) {
	if cluster == [16]byte{} {
		return nil, fmt.Errorf("topology: the cluster id is zero; generate a random one")
	}
	if len(name) > MaxNameBytes {
		return nil, fmt.Errorf("topology: the cluster name is longer than %d bytes", MaxNameBytes)
	}
	if err := checkMember(self); err != nil {
		return nil, err
	}
	r, err := ring.New(partitions, replicas, []ring.Node{self.Node})
	if err != nil {
		return nil, err
	}
	return &Epoch{Cluster: cluster, Name: name, Number: 1, Members: []Member{self}, Sloppy: sloppy, Ring: r}, nil
}

// checkMember checks that m has an ID and a UID, and that its strings fit in a message. Package ring checks the
// rest.
func checkMember(m Member) error {
	switch {
	case m.ID == "":
		return fmt.Errorf("topology: the member has no id; give it one")
	case m.UID == 0:
		return fmt.Errorf("topology: member %q has no UID; generate a random one", m.ID)
	case max(len(m.ID), len(m.Addr), len(m.Zone), len(m.DataCenter)) > MaxNameBytes:
		return fmt.Errorf("topology: member %.32q has a name or address longer than %d bytes; shorten it", m.ID, MaxNameBytes)
	}
	return nil
}

// withNewOwners returns a successor epoch in which the added members, if any, own partitions immediately. It is
// only for a new cluster that has no data and has never been rebalanced.
func (e *Epoch) withNewOwners(added []Member) (*Epoch, error) {
	members := append(slices.Clone(e.Members), added...)
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	nodes := make([]ring.Node, len(members))
	for i, m := range members {
		if err := checkMember(m); err != nil {
			return nil, err
		}
		nodes[i] = m.Node
	}
	r, _, err := ring.Rebalance(e.Ring, nodes)
	if err != nil {
		return nil, err
	}
	return e.withMembersAndRing(members, r), nil
}

// withMembersAndRing returns the epoch after e with the given members and ring, and without standings or a move.
func (e *Epoch) withMembersAndRing(members []Member, r *ring.Ring) *Epoch {
	return &Epoch{
		Cluster: e.Cluster,
		Name:    e.Name,
		Number:  e.Number + 1,
		Prev:    e.Hash(),
		Members: members,
		Sloppy:  e.Sloppy,
		Policy:  e.Policy,
		Origin:  e.Origin,
		Ring:    r,
	}
}

// withReplacedMembers returns the epoch after e in which nodes with new data directories replace the members with the
// same IDs. Only the addresses and UIDs change.
func (e *Epoch) withReplacedMembers(replacements []Member) (*Epoch, error) {
	if e.Movable() {
		return e.withReplacementsInheritingState(replacements)
	}
	members := slices.Clone(e.Members)
	var ids []string
	for _, h := range replacements {
		if err := checkMember(h); err != nil {
			return nil, err
		}
		i := e.Ring.Index(h.ID)
		if i < 0 || members[i].Node != h.Node {
			return nil, fmt.Errorf("topology: %q matches no member that it could replace", h.ID)
		}
		members[i] = h
		ids = append(ids, h.ID)
	}
	r, err := e.Ring.Renewed(ids...)
	if err != nil {
		return nil, err
	}
	return e.withMembersAndRing(members, r), nil
}

// Member returns the member with the given ID.
func (e *Epoch) Member(id string) (Member, bool) {
	i := e.Ring.Index(id)
	if i < 0 {
		return Member{}, false
	}
	return e.Members[i], true
}

// memberIndex returns the index of the member with m's ID and UID, or -1.
func (e *Epoch) memberIndex(m Member) int {
	if i := e.Ring.Index(m.ID); i >= 0 && e.Members[i].Is(m) {
		return i
	}
	return -1
}

// Hash returns the SHA-256 hash of the epoch's encoding.
func (e *Epoch) Hash() [32]byte {
	b, _ := e.AppendBinary(nil)
	return sha256.Sum256(b)
}

// isDirectSuccessorOf reports whether e immediately follows prev, which has the given hash. If prev is nil, e must
// be the first epoch.
func (e *Epoch) isDirectSuccessorOf(prev *Epoch, prevHash [32]byte) bool {
	if prev == nil {
		return e.Number == 1
	}
	return e.Number == prev.Number+1 && e.Cluster == prev.Cluster && e.Name == prev.Name && bytes.Equal(e.Prev[:], prevHash[:]) &&
		e.Format() >= prev.Format() && (e.Movable() || !prev.Movable()) && e.Ring.Partitions() == prev.Ring.Partitions()
}

// supersedes reports whether a node whose newest epoch is prev may adopt e. Normally e must directly follow prev.
// The node may skip ahead to a later epoch of the same cluster only if that epoch can be used without its
// predecessors (see [Epoch.Movable]).
func (e *Epoch) supersedes(prev *Epoch, prevHash [32]byte) bool {
	if !e.Movable() || (prev != nil && e.Number <= prev.Number+1) {
		return e.isDirectSuccessorOf(prev, prevHash)
	}
	return prev == nil || (e.Cluster == prev.Cluster && e.Name == prev.Name && e.Ring.Partitions() == prev.Ring.Partitions())
}

// An epochBuilder builds the next epoch. It starts from a copy of the current epoch, so that a rebalancing in
// progress is never dropped by accident.
type epochBuilder struct {
	// Epoch is the epoch under construction. Its member list and rings are rebuilt from the entries field when
	// finish is called.
	Epoch
	prev    *Epoch
	entries []memberEntry
	// changedPartitions holds the partitions whose owners will refuse requests from nodes that have not yet adopted
	// the new epoch.
	changedPartitions ring.Set
}

type memberEntry struct {
	Member
	Standing
}

func (e *Epoch) newBuilder() *epochBuilder {
	d := &epochBuilder{Epoch: *e, prev: e}
	d.oldFormat = 0
	d.Number = e.Number + 1
	d.Prev = e.Hash()
	d.GoalN = cmp.Or(e.GoalN, e.Ring.N())
	d.Holds = slices.Clone(e.Holds)
	for i, m := range e.Members {
		d.entries = append(d.entries, memberEntry{m, e.Standing(i)})
	}
	return d
}

// findEntry returns the entry of the member with the given ID, or nil.
func (d *epochBuilder) findEntry(id string) *memberEntry {
	if i := slices.IndexFunc(d.entries, func(s memberEntry) bool { return s.ID == id }); i >= 0 {
		return &d.entries[i]
	}
	return nil
}

// retainMembers removes all members except the given ones. It also drops each [Hold] that a removed member had
// placed, so that the joining node named in the Hold can receive data.
func (d *epochBuilder) retainMembers(entries []memberEntry) {
	d.entries = entries
	d.Holds = slices.DeleteFunc(d.Holds, func(h Hold) bool {
		return !slices.ContainsFunc(entries, func(s memberEntry) bool { return s.UID == h.By })
	})
}

// startMove begins to move the data from d.Ring onto the given nodes, with the given number of replicas.
func (d *epochBuilder) startMove(targetNodes []ring.Node, replicas int, closedTimestamp uint64) (ring.Report, error) {
	to, report, err := ring.Resize(d.Ring, targetNodes, replicas)
	if err != nil {
		return report, err
	}
	d.Move = &Move{To: to, Since: d.Number, Stamp: closedTimestamp}
	d.changedPartitions = d.changedPartitions.Union(to.Select(func(p int) bool { return to.Changed(p) == d.Number }))
	return report, nil
}

// endMove ends the partition move and installs finalRing. Pass the old ring to cancel the move, or the new ring to
// commit it.
func (d *epochBuilder) endMove(finalRing *ring.Ring) {
	d.Ring = finalRing
	d.Move = nil
	d.changedPartitions = finalRing.Select(d.prev.Moving)
}

func (d *epochBuilder) finish() (_ *Epoch, err error) {
	slices.SortFunc(d.entries, func(a, b memberEntry) int { return cmp.Compare(a.ID, b.ID) })
	e := d.Epoch
	if e.Ring, err = d.ringWithUpdatedMemberList(d.Ring); err != nil {
		return nil, err
	}
	if d.Move != nil {
		e.Move = &Move{Since: d.Move.Since, Stamp: d.Move.Stamp}
		if e.Move.To, err = d.ringWithUpdatedMemberList(d.Move.To); err != nil {
			return nil, err
		}
	}
	e.Members = nil
	e.Standings = nil
	for i, s := range d.entries {
		s.Node = e.Ring.Nodes()[i]
		if err := cmp.Or(checkMember(s.Member), checkMember(Member{Node: s.Goal, UID: s.UID})); err != nil {
			return nil, err
		}
		e.Members = append(e.Members, s.Member)
		e.Standings = append(e.Standings, s.Standing)
	}
	e.Holds = slices.SortedFunc(slices.Values(d.Holds), func(a, b Hold) int { return cmp.Compare(a.ID, b.ID) })
	if b, _ := e.AppendBinary(nil); len(b) > maxEpochBytes {
		return nil, fmt.Errorf("topology: the epoch would have %d bytes, at most %d are supported", len(b), maxEpochBytes)
	}
	if err := e.validate(); err != nil {
		return nil, err
	}
	return &e, nil
}

// ringWithUpdatedMemberList returns a copy of r that lists the builder's members. Members that are not in r own nothing.
func (d *epochBuilder) ringWithUpdatedMemberList(r *ring.Ring) (*ring.Ring, error) {
	nodes := make([]ring.Node, len(d.entries))
	for i, s := range d.entries {
		nodes[i] = ring.Node{ID: s.ID, Zone: s.Zone, DataCenter: s.DataCenter}
		if j := r.Index(s.ID); j >= 0 {
			nodes[i] = r.Nodes()[j]
		}
	}
	return r.Carry(d.Number, nodes, func(p int) uint64 {
		// A change of format makes all owners refuse requests from nodes that are still in the old one.
		if d.changedPartitions.Has(p) || d.prev.HasOldFormat() {
			return d.Number
		}
		return d.prev.Ring.Changed(p)
	})
}
