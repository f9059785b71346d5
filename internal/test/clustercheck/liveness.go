package clustercheck

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/check"
)

// A LivenessPhase is a time interval of a history, with requirements for the calls that start in it.
type LivenessPhase struct {
	Name     string
	From, To time.Duration // the half-open interval [From, To)
	// MinCalls is the minimum number of calls in the phase.
	MinCalls int
	// MinSuccessRate is the minimum fraction of calls that must succeed.
	MinSuccessRate float64
	// MaxLatency is the maximum latency of the successful calls at the given Quantile. Zero means no limit.
	MaxLatency time.Duration
	Quantile   float64
}

// A PeakAndLimit holds the highest observed Value of a quantity, and the Limit that it must not exceed.
type PeakAndLimit struct {
	Name         string
	Value, Limit int64
}

// LivenessRequirements holds the requirements that LivenessViolations checks.
type LivenessRequirements struct {
	Phases []LivenessPhase
	Peaks  []PeakAndLimit
	// RequiredEvents counts events that must occur at least once for the test to be meaningful, such as an injected
	// fault or a safety rule taking effect.
	RequiredEvents map[string]uint64
}

// LivenessViolations checks that the calls in each phase of a test met the required success rate and latency
// (checker K8). It also checks that no measured quantity exceeded its limit, and that every required event occurred.
func LivenessViolations(history []check.Op, e LivenessRequirements) []check.Violation {
	var violations []check.Violation
	broken := func(format string, args ...any) {
		violations = append(violations, check.Violation{Rule: "K8", Op: check.Op{}, Why: fmt.Sprintf(format, args...)})
	}
	for _, p := range e.Phases {
		calls := 0
		took := []time.Duration(nil)
		for i := range history {
			if o := &history[i]; o.Start >= p.From && o.Start < p.To {
				calls++
				if o.Outcome == check.Applied {
					took = append(took, o.End-o.Start)
				}
			}
		}
		if calls < p.MinCalls || calls == 0 {
			broken("%s: %d calls, at least %d were to come", p.Name, calls, max(p.MinCalls, 1))
			continue
		}
		if float64(len(took)) < p.MinSuccessRate*float64(calls) {
			broken("%s: %d of %d calls succeeded, less than %v of them", p.Name, len(took), calls, p.MinSuccessRate)
		}
		if p.MaxLatency > 0 && len(took) > 0 {
			slices.Sort(took)
			if at := took[min(int(p.Quantile*float64(len(took))), len(took)-1)]; at > p.MaxLatency {
				broken("%s: the quantile %v of %d calls is %v, above %v", p.Name, p.Quantile, len(took), at, p.MaxLatency)
			}
		}
	}
	for _, p := range e.Peaks {
		if p.Value > p.Limit {
			broken("%s: %d, at most %d was allowed", p.Name, p.Value, p.Limit)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(e.RequiredEvents)) {
		if e.RequiredEvents[name] == 0 {
			broken("never: %s", name)
		}
	}
	return violations
}
