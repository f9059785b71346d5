package move

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
)

// BriefOutageAdvice returns the advice for an outage that is too young for a forced recovery, and otherwise nil.
func (m *Mover) BriefOutageAdvice(v *cluster.View, health []MemberHealth) error {
	s := m.statusesFromHealth(v, health)
	if !s.isMissingTooMany() {
		return nil
	}
	lasting := m.statusesFromHealth(v, m.WithoutRecentFaults(v, health))
	if lasting.isMissingTooMany() {
		return nil
	}
	goneIDs := s.missingMemberIDs()
	if _, _, refused := s.Expel(goneIDs...); refused != nil {
		return nil // The usual advice offers no recovery.
	}
	advice := fmt.Errorf("the cluster cannot do without %s: "+
		"check their processes and the network; start each, or wait if it is restarting or cut off", strings.Join(goneIDs, ", "))
	return s.withLinkOutageWarning(s.withCutOffWarning(fleet.AdviceAbout(advice, goneIDs...)))
}

// lastingOutageAdvice is like forcedRecoveryAdvice, but keeps members that have only just gone silent out of the recovery.
// It is for outages that BriefOutageAdvice does not cover.
func (m *Mover) lastingOutageAdvice(s *memberStatuses) error {
	if !s.isMissingTooMany() {
		return nil
	}
	lasting := m.statusesFromHealth(s.View, m.WithoutRecentFaults(s.View, s.health()))
	goneIDs := lasting.missingMemberIDs()
	recentIDs := slices.DeleteFunc(s.missingMemberIDs(), func(id string) bool { return slices.Contains(goneIDs, id) })
	if len(recentIDs) == 0 || !lasting.isMissingTooMany() {
		return s.forcedRecoveryAdvice()
	}
	return s.withCutOffWarning(wording.Errorf("%w. But first wait for %s, which went silent only recently and may be healthy",
		s.recoverySteps(goneIDs), strings.Join(recentIDs, ", ")))
}

// outageAdvice returns the advice for an outage of any age, or nil if the missing members can safely be removed.
func (m *Mover) outageAdvice(s *memberStatuses) error {
	return cmp.Or(m.BriefOutageAdvice(s.View, s.health()), m.lastingOutageAdvice(s))
}

// health returns the health of each member, as far as the poll shows it.
func (s *memberStatuses) health() []MemberHealth {
	all := make([]MemberHealth, len(s.Nodes))
	for i := range all {
		all[i] = MemberHealth{Answers: s.epochs[i] > 0, Incomplete: s.replies[i].Incomplete}
	}
	return all
}
