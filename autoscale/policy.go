package autoscale

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/wording"
)

// A Policy says when nodes come and go. It needs Max and at least one Band. Each data centre is
// judged by itself, and proxies do not count.
type Policy struct {
	// Min and Max bound the number of nodes. Min is at least the cluster's N, also by default.
	Min, Max int

	// Calls, Bytes and CPU are for the nodes' mean of those fields of kvstore.Load, and QueueDelay
	// for that field in seconds.
	Calls, Bytes, CPU, QueueDelay Band
	// Disk is for the fullest node's UsedBytes / (UsedBytes + FreeBytes).
	Disk Band

	// GrowAfter is how long some figure must be above its band, without a break, before a node is
	// added; default 1 minute.
	GrowAfter time.Duration
	// ShrinkAfter is how long all must be below before one is taken away; default 15 minutes.
	ShrinkAfter time.Duration
	// CoolDown is how long nothing is decided after Run began, an order ended, or the members
	// changed, whoever asked for that; default 5 minutes.
	CoolDown time.Duration
	// Interval is the length of one measurement, at least 100 ms; default 10 s.
	Interval time.Duration
	// Timeout bounds a call of the Provisioner, and how long a node may take to begin joining or
	// leaving; default 10 minutes. It does not bound a move that makes headway.
	Timeout time.Duration

	// Logger is told of every step, and why a decision is put off; nil is silent.
	Logger *slog.Logger
}

// A Band is the range in which a figure is fine. The zero Band ignores the figure. With a Low of 0
// the cluster never shrinks.
type Band struct{ Low, High float64 }

const minInterval = 100 * time.Millisecond

func (p Policy) withDefaults() Policy {
	p.GrowAfter = cmp.Or(p.GrowAfter, time.Minute)
	p.ShrinkAfter = cmp.Or(p.ShrinkAfter, 15*time.Minute)
	p.CoolDown = cmp.Or(p.CoolDown, 5*time.Minute)
	p.Interval = cmp.Or(p.Interval, 10*time.Second)
	p.Timeout = cmp.Or(p.Timeout, 10*time.Minute)
	p.Logger, _ = outlet.Logger(cmp.Or(p.Logger, slog.New(slog.DiscardHandler)))
	return p
}

// Validate fails with kvstore.ErrInvalid if the policy cannot work. Run calls it.
func (p Policy) Validate() error {
	switch p = p.withDefaults(); {
	case p.Max < 1:
		return invalidf("{Policy.Max|max} is %d; set it to the most nodes that there may be", p.Max)
	case p.Min < 0 || p.Min > p.Max:
		return invalidf("{Policy.Min|--owners} is %d; use 0 to Max, which is %d", p.Min, p.Max)
	case min(p.GrowAfter, p.ShrinkAfter, p.CoolDown) < 0:
		return invalidf("{Policy.GrowAfter, ShrinkAfter and CoolDown|grow-after, shrink-after and cool-down} are %v, %v and %v; none may be negative", p.GrowAfter, p.ShrinkAfter, p.CoolDown)
	case p.Interval < minInterval:
		return invalidf("{Policy.Interval|interval} is %v; use at least %v", p.Interval, minInterval)
	case p.Timeout/2 < p.Interval:
		return invalidf("{Policy.Timeout|the timeout} is %v; {use at least twice Interval|use at most half of that as interval}, which is %v", p.Timeout, p.Interval)
	case len(p.enabledMetrics()) == 0:
		return invalidf("the {Policy has no Band; set Calls, Bytes, CPU, QueueDelay or Disk|policy has no band; set calls, bytes, cpu, queue-delay or disk}")
	}
	for _, f := range p.enabledMetrics() {
		if !(0 <= f.Low && f.Low < f.High) || math.IsInf(f.High, 0) {
			return invalidf("{Policy.|}%s is from %v to %v; use finite numbers with 0 <= Low < High", f.name, f.Low, f.High)
		}
		if f.isFraction && f.High >= 1 {
			return invalidf("{Policy.|the high mark of }%s{.High|} is %v; it is a share, so use less than 1, such as 0.7", f.name, f.High)
		}
	}
	if p.QueueDelay.High > time.Minute.Seconds() {
		return invalidf("{Policy.QueueDelay.High|the high mark of queue-delay} is %v; it is in seconds, so use 0.02 for 20ms", p.QueueDelay.High)
	}
	return nil
}

func invalidf(format string, a ...any) error {
	return fmt.Errorf("autoscale: %w: %w", kvstore.ErrInvalid, wording.Errorf(format, a...))
}
