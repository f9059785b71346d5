package admin

import (
	"slices"
	"time"

	"example.com/kvstore"
)

// A member is what the console adds to a kvstore.MemberStatus.
type member struct {
	*kvstore.MemberStatus `json:"-"`
	// Word is its state in one word, and Tone how much that matters.
	Word string `json:"word"`
	Tone tone   `json:"tone"`
	// Load is nil while there are no figures.
	Load        *kvstore.Load `json:"load"`
	SlowDisk    bool          `json:"slowDisk"`
	SlowAnswers bool          `json:"slowAnswers"`
	ShortOfDisk bool          `json:"shortOfDisk"`
}

const (
	// A member is slow if it takes slowAbove, and slowFactor times as long as is usual for the others.
	slowAbove  = 100 * time.Millisecond
	slowFactor = 4
	// A volume is short of room below littleFree, or below a tenth of what the data takes.
	littleFree = 256 << 20
)

func membersOf(s *kvstore.Status, loads []kvstore.Load) []member {
	measured := map[string]*kvstore.Load{}
	for i, l := range loads {
		if l.Err == nil {
			measured[l.ID] = &loads[i]
		}
	}
	all := make([]member, len(s.Members))
	var delays []time.Duration
	trips := map[string][]time.Duration{} // by data centre, since a far one is not slow
	for i := range all {
		m := &all[i]
		m.MemberStatus = &s.Members[i]
		if m.Silent || measured[m.ID] == nil {
			continue
		}
		m.Load = measured[m.ID]
		delays = append(delays, m.Load.QueueDelay)
		if !m.Self {
			trips[m.DataCenter] = append(trips[m.DataCenter], m.Load.RoundTrip)
		}
	}
	for i := range all {
		m := &all[i]
		m.SlowDisk = m.Degraded && !m.Silent
		if l := m.Load; l != nil {
			m.SlowDisk = m.SlowDisk || standsOut(l.QueueDelay, delays)
			m.SlowAnswers = standsOut(l.RoundTrip, trips[m.DataCenter])
			m.ShortOfDisk = l.FreeBytes >= 0 && l.FreeBytes < max(littleFree, l.UsedBytes/10)
		}
		m.Word, m.Tone = m.describe()
	}
	return all
}

// standsOut reports whether d is slow beside the lower median of all, which it sorts.
func standsOut(d time.Duration, all []time.Duration) bool {
	if d < slowAbove || len(all) == 0 {
		return false
	}
	slices.Sort(all)
	return d >= slowFactor*all[(len(all)-1)/2]
}

func (m *member) describe() (string, tone) {
	switch {
	case m.Silent && m.Standby:
		return "standby away", busy
	case m.Silent && m.State == "dead":
		return "dead", bad
	case m.Silent:
		return "silent", bad
	case m.RefusesWrites:
		return "no writes", warn
	case m.SlowDisk || m.SlowAnswers:
		return "slow", warn
	case m.ShortOfDisk:
		return "low on disk", warn
	case m.Leaving:
		return "leaving", busy
	case m.Stopping:
		return "stopping", busy
	case m.Standby && m.Partitions > 0:
		return "taking over", busy
	case m.Standby:
		return "standby", good
	case m.Joining:
		return "joining", busy
	case m.Lacking > 0:
		return "catching up", busy
	}
	return "alive", good
}
