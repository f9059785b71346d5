package move

import (
	"fmt"
	"strings"

	"example.com/kvstore/internal/cluster"
)

// BriefOutageAdvice returns the advice for an outage that is too young for a forced recovery, and otherwise nil.
// health describes the members now, and lasting shows only those of their faults that have lasted long enough.
func (m *Mover) BriefOutageAdvice(v *cluster.View, health, lasting []MemberHealth) error {
	s := m.statusesFromHealth(v, health)
	if s.forcedRecoveryAdvice() == nil || m.statusesFromHealth(v, lasting).forcedRecoveryAdvice() != nil {
		return nil
	}
	goneIDs := s.missingMemberIDs()
	if _, _, refused := s.Expel(goneIDs...); refused != nil {
		return nil // The usual advice offers no recovery.
	}
	return s.withLinkOutageWarning(s.withCutOffWarning(fmt.Errorf("the cluster cannot do without %s: "+
		"check their processes and the network; start each, or wait if it is restarting or cut off", strings.Join(goneIDs, ", "))))
}
