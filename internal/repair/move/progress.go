package move

import "example.com/kvstore/replica"

// rememberProgressLocked keeps the counts of the members that have answered, for when they are silent. m.mu must be held.
func (m *Mover) rememberProgressLocked(s *memberStatuses) {
	if s.Move == nil {
		return
	}
	if m.mu.lastProgressMove != s.MoveID() {
		m.mu.lastProgressMove = s.MoveID()
		m.mu.lastProgress = map[uint64]replica.Report{}
	}
	for i, r := range s.replies {
		if s.reports[i].Answered {
			m.mu.lastProgress[s.Nodes[i].UID] = replica.Report{
				ToStream: r.ToStream, Pending: r.Pending, Records: r.Records, Bytes: r.Bytes, DiskFails: r.DiskFails,
			}
		}
	}
}

// lastReportedDiskFailure reports whether the disk of the member was failing when it last answered in the running move.
func (m *Mover) lastReportedDiskFailure(s *memberStatuses, member int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.lastProgressMove == s.MoveID() && m.mu.lastProgress[s.Nodes[member].UID].DiskFails
}

// addMoveProgress adds the figures of the running move to p. For a silent receiver, it uses the last known counts.
func (m *Mover) addMoveProgress(p *Progress, s *memberStatuses) {
	receives := make([]bool, len(s.Nodes))
	for partition := range s.InMove.All() {
		for _, i := range s.Streamers(partition) {
			receives[i] = true
			p.Total++
		}
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range s.replies {
		last, isKnown := m.mu.lastProgress[s.Nodes[i].UID]
		switch {
		case s.reports[i].Answered:
			p.add(&s.replies[i])
		case isKnown && m.mu.lastProgressMove == s.MoveID():
			p.add(&last)
			p.Stale = p.Stale || last.Pending > 0
		case receives[i] && s.epochs[i] == 0:
			p.Stale = true
		}
	}
	if p.Stale {
		p.Rate = 0
		p.Left = 0
	}
}
