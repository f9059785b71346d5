package fleet

import (
	"time"

	"example.com/kvstore/topology"
)

// An Instance is what a member says of its process. It travels as JSON, so the names of its fields are fixed.
type Instance struct {
	// Policy and Weight are what its options ask for. The weight of a proxy is 0.
	Policy topology.Policy
	Weight float64
	// Stop names the process if that is shutting down, and is 0 otherwise.
	Stop   uint64
	Ready  bool
	Uptime time.Duration
	// UsedBytes is what its data takes. FreeBytes is the room on its volume, or −1 if that is not known.
	UsedBytes, FreeBytes int64
	// Missed says for how long it has not reached other members.
	Missed Absences
	// HeldBack says that it is new, and tells its platform that it is not ready since an owner is missing.
	HeldBack bool `json:",omitempty"`
	// Patient says that it is shutting down, and has the time to see whether all others do so too.
	Patient bool `json:",omitempty"`
}

// A Member is what one survey has found out about a member. Its Instance is zero unless it has Answered.
type Member struct {
	topology.Report
	Instance
	// Silent says that it has not answered at all, not even from another epoch.
	Silent bool
}

// Absences are durations by UID. They are sums of ticks, so that a node which was frozen holds that time against nobody.
type Absences map[uint64]time.Duration

// briefAbsence is how long a voter on an overloaded machine may seem to be away.
const briefAbsence = 10 * time.Second

// After gives the absences one tick later, when the members of e with these indexes are away. Those of voters
// begin again whenever a voter goes or returns, since a network that is still changing proves nothing. But a long one
// outlasts brief ones, or a machine that stalls now and then would keep a dead owner in its place for ever.
func (a Absences) After(tick time.Duration, e *topology.Epoch, away func(i int) bool) Absences {
	next := Absences{}
	changed := false
	longOneEnded := false
	for i, m := range e.Members {
		if away(i) {
			next[m.UID] = a[m.UID] + tick
		}
		if e.Standing(i).Votes() && (a[m.UID] > 0) != (next[m.UID] > 0) {
			changed = true
			longOneEnded = longOneEnded || a[m.UID] > briefAbsence
		}
	}
	for i, m := range e.Members {
		if changed && e.Standing(i).Votes() && next[m.UID] > 0 && (longOneEnded || a[m.UID] <= briefAbsence) {
			next[m.UID] = tick
		}
	}
	return next
}

// Announced gives the policy that all live members ask for, or that of e if they differ.
func Announced(e *topology.Epoch, members []Member) topology.Policy {
	policy := e.Policy
	first := true
	for _, m := range members {
		switch {
		case m.Dead:
		case !m.Answered, !first && m.Policy != policy:
			return e.Policy
		default:
			policy = m.Policy
			first = false
		}
	}
	return policy
}
