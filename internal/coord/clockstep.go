package coord

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// After a step of this node's clock, a value is doubtful if its expiry lies between the new time and the agreed time.
// A call at a majority that meets such a value waits until the clocks have been compared (rule: doubtful-expiry).

var errClocksNotCompared = errors.New("this node's clock has stepped, and too few members have reported their time since")

// hasDoubtfulExpiry reports whether the expiry of a value in set depends on the verdict on step.
func hasDoubtfulExpiry(set vclock.Set, step cluster.ClockStep) bool {
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return step.Spans(s.Deadline) })
}

// isDoubtful reports whether a read of rec at the given level must wait for the verdict on step.
func (c *Coordinator) isDoubtful(key string, level Level, rec *replica.Record, step cluster.ClockStep) bool {
	if step.IsZero() {
		return false
	}
	set, _ := rec.Set() // A corrupt record has no values.
	return hasDoubtfulExpiry(set, step) && c.levelNeedsMajority(key, level)
}

// awaitClocksForRead waits for the comparison of the clocks if rec is doubtful.
func (c *Coordinator) awaitClocksForRead(ctx context.Context, key string, level Level, rec *replica.Record, deadline time.Time) error {
	mayExpire := rec.Causal || rec.Deadline > 0
	if !mayExpire || !c.isDoubtful(key, level, rec, c.cluster.ClockStep()) {
		return nil
	}
	if err := c.cluster.AwaitVerdictOnClockStep(ctx, deadline); err != nil {
		return QuorumFailure{Op: OpGet, Key: key, Level: level, Cause: errClocksNotCompared}.ErrorWithCause(err)
	}
	return nil
}

// awaitClocks waits for the comparison of the clocks if one of the records that g has read is doubtful.
func (g *multiKeyRead) awaitClocks(ctx context.Context, level Level, deadline time.Time) error {
	step := g.coord.cluster.ClockStep()
	isDoubtful := func(k keyReadState) bool {
		return k.record != nil && g.coord.isDoubtful(g.keys[k.index], level, k.record, step)
	}
	if step.IsZero() || !slices.ContainsFunc(g.reads, isDoubtful) {
		return nil
	}
	return g.coord.cluster.AwaitVerdictOnClockStep(ctx, deadline)
}

// awaitClocksForPage waits for the comparison of the clocks if one of a scan's records is doubtful.
func (s *Scan) awaitClocksForPage(ctx context.Context, records []ScannedRecord, deadline time.Time) error {
	step := s.coord.cluster.ClockStep()
	isDoubtful := func(r ScannedRecord) bool { return s.coord.isDoubtful(r.Key, s.level, &r.Record, step) }
	if step.IsZero() || !slices.ContainsFunc(records, isDoubtful) {
		return nil
	}
	return s.coord.cluster.AwaitVerdictOnClockStep(ctx, deadline)
}

// awaitClocksForBallot waits for the comparison of the clocks if the record that a prepare has found is doubtful.
func (c *Coordinator) awaitClocksForBallot(ctx context.Context, found vclock.Set, deadline time.Time) error {
	mayExpire := slices.ContainsFunc(found.Siblings, func(s vclock.Sibling) bool { return s.Deadline > 0 })
	if !mayExpire || !hasDoubtfulExpiry(found, c.cluster.ClockStep()) {
		return nil
	}
	return c.cluster.AwaitVerdictOnClockStep(ctx, deadline)
}

// awaitClocksForTTL waits for the comparison of the clocks if w would store a doubtful value, which would expire as
// soon as the step is confirmed. It reports whether the value was doubtful.
//
// Any forwarded TTL is doubtful, since it may stand for an absolute expiry that the sender has converted after the step.
func (c *Coordinator) awaitClocksForTTL(ctx context.Context, w *Write) (wasDoubtful bool) {
	ttl := w.TTL
	if w.Mutation != nil {
		ttl = w.Mutation.TTL
	}
	if ttl == 0 {
		return false
	}
	step := c.cluster.ClockStep()
	if step.IsZero() || !w.needsMajority(c.cluster.View()) {
		return false
	}
	mayBeAbsolute := w.from != "" && w.Mutation == nil
	if !mayBeAbsolute && !step.Spans(c.expiryUnixMillis(&Options{TTL: ttl})) {
		return false
	}
	c.awaitClocksBriefly(ctx)
	return true
}

// AwaitClocksForNewExpiry waits for the comparison of the clocks after a step, unless the level is low. Call it before
// converting between a write's TTL and its expiry time.
func (c *Coordinator) AwaitClocksForNewExpiry(ctx context.Context, key string, level Level) {
	if !c.cluster.ClockStep().IsZero() && c.levelNeedsMajority(key, level) {
		c.awaitClocksBriefly(ctx)
	}
}

func (c *Coordinator) awaitClocksBriefly(ctx context.Context) {
	// Without a timely verdict, the write goes by the agreed time, as if it had preceded the step.
	_ = c.cluster.AwaitVerdictOnClockStep(ctx, run.Now().Add(c.life.MaxClockOffset))
}
