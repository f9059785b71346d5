package move

import (
	"slices"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
)

// withSilentCentre puts a warning before the advice if a whole data centre does not answer. That is more often a
// broken link than a loss, and a centre that is given up while it runs goes on acknowledging writes.
func (s *survey) withSilentCentre(advice error) error {
	gone := s.missing()
	for _, n := range s.Nodes {
		answers := func(other cluster.Node) bool { return other.Centre == n.Centre && !slices.Contains(gone, other.ID) }
		if advice != nil && !slices.ContainsFunc(s.Nodes, answers) {
			return wording.Errorf("all of data centre %q is silent, so check the link first: calls at {LocalQuorum|level local_quorum} do not need it, "+
				"and go on there too; give its nodes up only if they are stopped and stay so; %w", n.Centre, advice)
		}
	}
	return advice
}

// adviseCentreName is for an owner that names no data centre although others do, and so is one by itself.
func (s *survey) adviseCentreName() error {
	var unnamed []string
	for i, n := range s.Nodes {
		if n.Centre == "" && s.HoldsData(i) && !s.Standing(i).Leaving {
			unnamed = append(unnamed, n.ID)
		}
	}
	if len(unnamed) == 0 || len(unnamed) >= s.Ring.N() || !s.SpansCentres() {
		return nil
	}
	return wording.Errorf("%s has no {Options.DataCenter|--data-center}, so it is in a data centre with too few replicas; "+
		"if that was forgotten, have it leave, and start it with that setting and an empty directory", unnamed[0])
}
