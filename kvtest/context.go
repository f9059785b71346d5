package kvtest

import (
	"context"
	"sync"
	"testing"
)

// A context from outside the synctest bubble causes two problems inside it. A context creates its Done channel on
// first use, and the process dies if a channel that was created in the bubble is closed outside. And virtual time
// stands still while a goroutine waits for a channel from outside.

// outerDoneChannels holds, as its keys, the Done channels of the running tests that have called Run or Seeds.
var outerDoneChannels sync.Map

// registerTestContext makes t.Context usable in scenarios. It must be called outside the bubble.
func registerTestContext(t *testing.T) {
	done := t.Context().Done()
	if _, known := outerDoneChannels.LoadOrStore(done, nil); !known {
		t.Cleanup(func() { outerDoneChannels.Delete(done) })
	}
}

// detachOuterContext returns ctx without its cancellation if that is known to come from outside the bubble. A test's
// context is cancelled only after the scenario, so nothing is lost.
func (c *Cluster) detachOuterContext(ctx context.Context) context.Context {
	if ctx == nil || ctx.Err() != nil {
		return ctx
	}
	// Virtual time begins in the year 2000, so a deadline within the next real day was set outside. Test this first,
	// because calling Done would create the channel in the bubble.
	deadline, _ := ctx.Deadline()
	if deadline.After(c.realStart) && deadline.Before(c.realStart.AddDate(0, 0, 1)) {
		return context.WithoutCancel(ctx)
	}
	if _, isOuter := outerDoneChannels.Load(ctx.Done()); isOuter {
		return context.WithoutCancel(ctx)
	}
	return ctx
}
