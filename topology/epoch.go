package topology

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"example.com/kvstore/ring"
)

// Limits of an epoch's names; those of a ring come on top.
const MaxNameBytes = ring.MaxNameBytes // of a cluster name, a node id, an address

// A Member is a node of a cluster.
type Member struct {
	ring.Node
	Addr string // where its peers reach it
	UID  uint64 // random, the durable identity of its data directory
}

// Is reports whether m and o are the same node with the same data directory.
func (m Member) Is(o Member) bool { return m.ID == o.ID && m.UID == o.UID }

// An Epoch is one agreed state of a cluster: its members and who owns what. It is
// immutable. Epochs form a chain: each names the hash of the one before.
type Epoch struct {
	Cluster [16]byte   // random id of the cluster
	Name    string     // and its name
	Number  uint64     // 1 for the first
	Prev    [32]byte   // Hash of the epoch before, zero for the first
	Members []Member   // sorted by ID; Members[i].Node is Ring.Nodes()[i]
	Sloppy  bool       // hints may count towards a write's level
	Ballots bool       // owners keep promises for single keys. That is format 3, and stays
	Roles   bool       // only members with data vote. That is format 4, needs Ballots, and stays
	Policy  Policy     // zero without Roles
	Origin  string     // what the cluster was restored from; not interpreted here. It needs Roles, and stays
	Ring    *ring.Ring // who has the data; during a Move, the old owners

	// The rest is zero until the epochs are Movable.

	Standings []Standing // of each member
	GoalN     int        // the N that is wanted
	Move      *Move      // nil unless data is moving
	Holds     []Hold     // sorted by ID
	Intent    []byte     // not interpreted here: see WithIntent
}

// Bootstrap returns the first epoch of a new cluster with one member. q and n are as
// in ring.New. self must have a weight above 0. It is of format 1, unless the caller sets
// Ballots, and perhaps Roles, before it uses it.
func Bootstrap(cluster [16]byte, name string, self Member, q, n int, sloppy bool) (*Epoch, error) {
	if cluster == [16]byte{} {
		return nil, fmt.Errorf("topology: the cluster id is zero, draw a random one")
	}
	if len(name) > MaxNameBytes {
		return nil, fmt.Errorf("topology: the cluster name is longer than %d bytes", MaxNameBytes)
	}
	if err := checkMember(self); err != nil {
		return nil, err
	}
	r, err := ring.New(q, n, []ring.Node{self.Node})
	if err != nil {
		return nil, err
	}
	return &Epoch{Cluster: cluster, Name: name, Number: 1, Members: []Member{self}, Sloppy: sloppy, Ring: r}, nil
}

// checkMember checks what the ring does not, and that a message can carry m.
func checkMember(m Member) error {
	switch {
	case m.ID == "":
		return fmt.Errorf("topology: the member has no id, give it one")
	case m.UID == 0:
		return fmt.Errorf("topology: member %q has no UID, draw a random one", m.ID)
	case max(len(m.ID), len(m.Addr), len(m.Zone), len(m.DataCenter)) > MaxNameBytes:
		return fmt.Errorf("topology: member %.32q has a name or address longer than %d bytes, shorten it", m.ID, MaxNameBytes)
	}
	return nil
}

// withNewOwners returns the epoch after e, with more members: none leaves all as it is.
// It presumes that there is no data, and is not for an epoch that is Movable.
func (e *Epoch) withNewOwners(more []Member) (*Epoch, error) {
	members := append(slices.Clone(e.Members), more...)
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
	return &Epoch{Cluster: e.Cluster, Name: e.Name, Number: e.Number + 1, Prev: e.Hash(), Members: members, Sloppy: e.Sloppy, Ballots: e.Ballots, Roles: e.Roles, Policy: e.Policy, Origin: e.Origin, Ring: r}, nil
}

// withReplacements returns the epoch after e in which other directories have taken the places of
// the members with their ids. They differ from these in nothing but address and UID.
func (e *Epoch) withReplacements(replacements []Member) (*Epoch, error) {
	if e.Movable() {
		return e.withReplacementsMovable(replacements)
	}
	members := slices.Clone(e.Members)
	var ids []string
	for _, h := range replacements {
		if err := checkMember(h); err != nil {
			return nil, err
		}
		i := e.Ring.Index(h.ID)
		if i < 0 || members[i].Node != h.Node {
			return nil, fmt.Errorf("topology: %q takes the place of no member like it", h.ID)
		}
		members[i] = h
		ids = append(ids, h.ID)
	}
	r, err := e.Ring.Renewed(ids...)
	if err != nil {
		return nil, err
	}
	return &Epoch{Cluster: e.Cluster, Name: e.Name, Number: e.Number + 1, Prev: e.Hash(), Members: members, Sloppy: e.Sloppy, Ballots: e.Ballots, Roles: e.Roles, Policy: e.Policy, Origin: e.Origin, Ring: r}, nil
}

// Member returns the member of that id.
func (e *Epoch) Member(id string) (Member, bool) {
	i := e.Ring.Index(id)
	if i < 0 {
		return Member{}, false
	}
	return e.Members[i], true
}

// memberIndex returns the place of the member that is m, or -1.
func (e *Epoch) memberIndex(m Member) int {
	if i := e.Ring.Index(m.ID); i >= 0 && e.Members[i].Is(m) {
		return i
	}
	return -1
}

// Hash is the SHA-256 of the encoding.
func (e *Epoch) Hash() [32]byte {
	b, _ := e.AppendBinary(nil)
	return sha256.Sum256(b)
}

// follows reports whether e is a link of the chain right after prev, whose hash is
// given; prev is nil before the first.
func (e *Epoch) follows(prev *Epoch, hash [32]byte) bool {
	if prev == nil {
		return e.Number == 1
	}
	return e.Number == prev.Number+1 && e.Cluster == prev.Cluster && e.Name == prev.Name && bytes.Equal(e.Prev[:], hash[:]) &&
		e.Format() >= prev.Format() && (e.Movable() || !prev.Movable()) && e.Ring.Partitions() == prev.Ring.Partitions()
}

// supersedes is follows, or that e is a later epoch that is Movable. Such an epoch has all that
// a node needs, so those in between may be skipped.
func (e *Epoch) supersedes(prev *Epoch, hash [32]byte) bool {
	if !e.Movable() || (prev != nil && e.Number <= prev.Number+1) {
		return e.follows(prev, hash)
	}
	return prev == nil || (e.Cluster == prev.Cluster && e.Name == prev.Name && e.Ring.Partitions() == prev.Ring.Partitions())
}

// A epochBuilder is the next epoch in the making. Every Movable epoch is made from one, so none
// forgets a move that is under way.
type epochBuilder struct {
	Epoch   // Ring and Move.To may lack members, or have others, until finish
	prev    *Epoch
	entries []memberEntry
	// fenced are the partitions for which requests of earlier epochs will be refused.
	fenced ring.Set
}

type memberEntry struct {
	Member
	Standing
}

func (e *Epoch) newBuilder() *epochBuilder {
	d := &epochBuilder{Epoch: *e, prev: e}
	d.Number, d.Prev, d.GoalN, d.Holds = e.Number+1, e.Hash(), cmp.Or(e.GoalN, e.Ring.N()), slices.Clone(e.Holds)
	for i, m := range e.Members {
		d.entries = append(d.entries, memberEntry{m, e.Standing(i)})
	}
	return d
}

// findEntry is that of the member id, or nil.
func (d *epochBuilder) findEntry(id string) *memberEntry {
	if i := slices.IndexFunc(d.entries, func(s memberEntry) bool { return s.ID == id }); i >= 0 {
		return &d.entries[i]
	}
	return nil
}

// keepOnly dismisses all members but these, and ends their holds.
func (d *epochBuilder) keepOnly(entries []memberEntry) {
	d.entries = entries
	d.Holds = slices.DeleteFunc(d.Holds, func(h Hold) bool {
		return !slices.ContainsFunc(entries, func(s memberEntry) bool { return s.UID == h.By })
	})
}

// endMove leaves the data with the owners of r, the old or the new ones.
func (d *epochBuilder) endMove(r *ring.Ring) {
	d.Ring, d.Move, d.fenced = r, nil, r.Select(d.prev.Moving)
}

func (d *epochBuilder) finish() (_ *Epoch, err error) {
	slices.SortFunc(d.entries, func(a, b memberEntry) int { return cmp.Compare(a.ID, b.ID) })
	e := d.Epoch
	if e.Ring, err = d.ringWithMembers(d.Ring); err != nil {
		return nil, err
	}
	if d.Move != nil {
		e.Move = &Move{Since: d.Move.Since, Stamp: d.Move.Stamp}
		if e.Move.To, err = d.ringWithMembers(d.Move.To); err != nil {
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

// ringWithMembers gives the placement r with the draft's members. Those that r lacks own nothing.
func (d *epochBuilder) ringWithMembers(r *ring.Ring) (*ring.Ring, error) {
	nodes := make([]ring.Node, len(d.entries))
	for i, s := range d.entries {
		nodes[i] = ring.Node{ID: s.ID, Zone: s.Zone, DataCenter: s.DataCenter}
		if j := r.Index(s.ID); j >= 0 {
			nodes[i] = r.Nodes()[j]
		}
	}
	return r.Carry(d.Number, nodes, func(p int) uint64 {
		if d.fenced.Has(p) {
			return d.Number
		}
		return d.prev.Ring.Changed(p)
	})
}
