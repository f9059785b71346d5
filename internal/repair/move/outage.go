package move

import (
	"fmt"
	"strings"

	"example.com/kvstore/internal/cluster"
)

// BriefOutageAdvice returns the advice for an outage that is too young for a forced recovery, and otherwise nil.
func (m *Mover) BriefOutageAdvice(v *cluster.View, health []MemberHealth) error {
	s := m.statusesFromHealth(v, health)
	if s.forcedRecoveryAdvice() == nil {
		return nil
	}
	lasting := m.statusesFromHealth(v, m.WithoutRecentFaults(v, health))
	if lasting.forcedRecoveryAdvice() != nil {
		return nil
	}
	goneIDs := s.missingMemberIDs()
	if _, _, refused := s.Expel(goneIDs...); refused != nil {
		return nil // The usual advice offers no recovery.
	}
	return s.withLinkOutageWarning(s.withCutOffWarning(fmt.Errorf("the cluster cannot do without %s: "+
		"check their processes and the network; start each, or wait if it is restarting or cut off", strings.Join(goneIDs, ", "))))
}

// health returns the health of each member, as far as the poll shows it.
func (s *memberStatuses) health() []MemberHealth {
	all := make([]MemberHealth, len(s.Nodes))
	for i := range all {
		all[i] = MemberHealth{Answers: s.epochs[i] > 0, Incomplete: s.replies[i].Incomplete}
	}
	return all
}
