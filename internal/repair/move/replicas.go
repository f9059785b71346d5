package move

import (
	"fmt"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// Replicas gives how many replicas each key has in a placement, and how many are wanted: N in
// each data centre that holds data.
func Replicas(r *ring.Ring) (held, wanted int) {
	centres := map[string]bool{}
	for _, i := range r.Owners(0) {
		centres[r.Nodes()[i].DataCenter] = true
	}
	return len(r.Owners(0)), r.N() * len(centres)
}

// shortfall says in a sentence that a change leaves fewer replicas than wanted, or is "". A cluster
// that is short already may grow or stay as it is without a word.
func shortfall(before, after *ring.Ring) string {
	had, wished := Replicas(before)
	held, wanted := Replicas(after)
	noWorse := held >= had && wanted-held <= wished-had
	if held >= wanted || noWorse {
		return ""
	}
	return fmt.Sprintf("the change leaves each key with %d of the %d replicas that are wanted", held, wanted)
}

func errShortfall(why string) error {
	return errs.Invalidf("%s, which {Change.KeepReplicas|--keep-replicas} forbids; add a node first, or in the same change", why)
}

// judgeReplicas precedes the proposal of next. If its goals leave fewer replicas than wanted, it
// refuses them or warns.
func (m *Mover) judgeReplicas(next *topology.Epoch, refuse bool) error {
	after, _, err := next.Plan()
	if err != nil {
		return err
	}
	switch why := shortfall(next.Ring, after); {
	case why == "":
	case refuse:
		return errShortfall(why)
	default:
		m.life.Logger.Warn("kvstore: " + why + "; add nodes to get them back")
	}
	return nil
}
