package fleet

import (
	"time"

	"example.com/kvstore/topology"
)

// An Instance is a member's report about its own process. It is sent as JSON, so the field names must not change.
type Instance struct {
	// Policy and Weight come from the member's options. A proxy has weight 0.
	Policy topology.Policy
	Weight float64
	// Stop identifies the process if it is shutting down, and is 0 otherwise.
	Stop   uint64
	Ready  bool
	Uptime time.Duration
	// UsedBytes is the size of the member's data. FreeBytes is the free space on its volume, or −1 if unknown.
	UsedBytes, FreeBytes int64
	// Missed records how long this member has been unable to reach each other member.
	Missed Absences
	// HeldBack is set if this new instance reports itself as not ready to its platform, such as Kubernetes, because
	// a data owner is unreachable.
	HeldBack bool `json:",omitempty"`
	// Patient is set if the instance is shutting down but still has time to wait and see whether all other
	// instances stop too.
	Patient bool `json:",omitempty"`
}

// A Member is the result of polling one member. Instance is zero unless Answered is set.
type Member struct {
	topology.Report
	Instance
	// Silent is set if the member did not reply at all, not even from a different epoch.
	Silent bool
}

// Absences maps a member's UID to how long it has been unreachable. The durations are sums of ticks rather than
// clock differences, so a pause of the observing node does not count against other members.
type Absences map[uint64]time.Duration

// briefAbsence is how long a voter may appear unreachable merely because its machine is overloaded.
const briefAbsence = 10 * time.Second

// Advance returns how long each member has been unreachable after one more tick. isUnreachable is called with each
// member's index in e.
//
// Whenever a voter disappears or returns, the other voters' timers are reset, because the network may be at fault.
// As an exception, a timer above briefAbsence is reset only by the return of a voter that was gone that long too.
// Otherwise a machine that stalls occasionally would prevent a dead owner from ever being replaced.
func (a Absences) Advance(tick time.Duration, e *topology.Epoch, isUnreachable func(i int) bool) Absences {
	next := Absences{}
	changed := false
	longOneEnded := false
	for i, m := range e.Members {
		if isUnreachable(i) {
			next[m.UID] = a[m.UID] + tick
		}
		if e.Standing(i).Votes() && (a[m.UID] > 0) != (next[m.UID] > 0) {
			changed = true
			longOneEnded = longOneEnded || a[m.UID] > briefAbsence
		}
	}
	for i, m := range e.Members {
		mayRestart := longOneEnded || a[m.UID] <= briefAbsence
		if changed && e.Standing(i).Votes() && next[m.UID] > 0 && mayRestart {
			next[m.UID] = tick
		}
	}
	return next
}

// AnnouncedPolicy returns the policy that all live members are configured with. It returns e.Policy if they
// disagree or one has not replied.
func AnnouncedPolicy(e *topology.Epoch, members []Member) topology.Policy {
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
