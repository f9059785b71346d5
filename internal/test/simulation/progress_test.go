//go:build system || invariants

package simulation

import (
	"fmt"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// patience returns the time within which a single-key call must finish.
func (s *sim) patience() time.Duration { return time.Second + 10*s.roundTrip() }

// endsInTime checks that a single-key call finishes within a second plus ten round trips, excluding callbacks. This
// applies only if its coordinator is running and reaches enough owners for its level.
func endsInTime(s *sim, ops []*op, broken func(*op, string)) {
	for _, o := range ops {
		allowed := s.patience()
		if o.waits || o.end-o.start <= allowed {
			continue
		}
		for _, other := range ops {
			if other.start <= o.end && o.start <= other.end {
				allowed += other.callbacks
			}
		}
		if o.end-o.start > allowed && s.reaches(o, o.start+allowed) {
			broken(o, fmt.Sprintf("it takes %v with the owners %v, and %v are allowed", o.end-o.start, o.owners, allowed))
		}
	}
}

// reaches reports whether the coordinator of o was running and could reach enough owners until the given time.
func (s *sim) reaches(o *op, until time.Duration) bool {
	var away []int
	lossy := s.loss > 0
	for _, h := range s.harms {
		if h.aftermath > 0 && h.overlaps(o.start-h.aftermath, until) {
			away = append(away, h.nodes...)
			// Flapping loses messages, but each cut is too short to close a connection.
			lossy = lossy || h.name == flapping
		}
	}
	// The test does not know which node a client calls, or who the owners were before a move.
	if o.node == byClient || s.happened(placement) {
		return !lossy && len(away) == 0
	}
	if s.losesCoordinator(o) {
		return false
	}
	reached := slices.DeleteFunc(slices.Clone(o.owners), func(i int) bool { return slices.Contains(away, i) })
	if s.lostUnsynced {
		// An owner that has lost unsynced writes does not count towards any level until it has recovered
		// (rule: unsynced-lost). Recovery needs the other owners, so further faults can delay it long after the crash.
		reached = slices.DeleteFunc(reached, func(i int) bool { return slices.Contains(o.incomplete, i) })
	}
	needed := len(o.owners)
	switch {
	case o.level == kvstore.One && o.key.kind == register && o.session == nil:
		needed = 1
	case o.session != nil: // a read may have to ask all owners for what the session has seen
	case o.level == kvstore.One || o.level == kvstore.Quorum || o.level == kvstore.Strong: // a change reads at Quorum first
		needed = len(o.owners)/2 + 1
	}
	return !lossy && !slices.Contains(away, o.node) && len(o.owners) > 0 && len(reached) >= needed
}

// losesCoordinator reports whether an owner became unreachable just as o may have been forwarded to it. The call
// cannot fail over, because it could then be applied twice (rule: one-coordinator). An owner that was already
// unreachable does not count, because a probe detects that.
func (s *sim) losesCoordinator(o *op) bool {
	causal := o.key.kind == siblings || o.key.kind != register && !o.majority()
	handedOver := causal && o.changes() && o.key.kind != mutex
	return handedOver && slices.ContainsFunc(s.harms, func(h *harm) bool {
		hitsOwner := slices.ContainsFunc(h.nodes, func(i int) bool { return slices.Contains(o.owners, i) })
		meanwhile := o.start < h.from && h.from < o.start+s.patience()
		return h.aftermath > 0 && hitsOwner && meanwhile
	})
}

// ownersOf returns the owners of k according to the first running node that has a placement.
func (s *sim) ownersOf(k *key) (owners []int) {
	for _, n := range s.Running() {
		place := probe.Store(n.DB()).Place()
		if place == nil {
			continue
		}
		for _, member := range place.Ring.Owners(place.Ring.Partition(ring.Token(k.name))) {
			owners = append(owners, slices.IndexFunc(s.Nodes(), func(n *kvtest.Node) bool { return n.Addr() == place.Members[member].Addr }))
		}
		break
	}
	return owners
}

// incompleteNodes returns the running nodes that may have lost data of a key's partition.
func (s *sim) incompleteNodes(k *key) (nodes []int) {
	for _, n := range s.Nodes() {
		db := n.DB()
		if db == nil {
			continue
		}
		store := probe.Store(db)
		place := store.Place()
		if place != nil && store.Damage.IncompletePartitions().Has(place.Ring.Partition(ring.Token(k.name))) {
			nodes = append(nodes, n.Index)
		}
	}
	return nodes
}
