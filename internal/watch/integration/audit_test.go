//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/kvtest"
)

// An audit runs watch consumers with heartbeats, and verifies their events with clustercheck.WatchViolations.
type audit struct {
	origin  time.Time // time zero of the history's clock
	ctx     context.Context
	cancel  func()
	running sync.WaitGroup

	mu        sync.Mutex
	consumers []*consumer
}

// A consumer keeps one map up to date, and starts a new watch whenever its watch ends.
type consumer struct {
	option kvstore.WatchOption
	// pause, if set, is called after each event.
	pause  func()
	steps  []clustercheck.WatchEvent
	asOf   time.Duration
	stales int
	cause  error // the cause of the last Stale event
	err    error // an error that no injected fault explains
}

func (a *audit) now() time.Duration { return time.Since(a.origin) }

// newAudit returns an audit. now is the current time on the history's clock.
func newAudit(now time.Duration) *audit {
	a := &audit{origin: time.Now().Add(-now)}
	a.ctx, a.cancel = context.WithCancel(ctx)
	return a
}

// start runs a consumer on the first Watcher. Whenever a watch ends, the consumer resumes from its cursor on the
// next Watcher.
func (a *audit) start(u *consumer, places ...kvstore.Watcher) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.consumers = append(a.consumers, u)
	a.running.Go(func() {
		var cursor kvstore.WatchCursor
		for i := 0; a.ctx.Err() == nil; i++ {
			a.note(u, clustercheck.WatchEvent{Kind: clustercheck.Began})
			for e, err := range places[i%len(places)].Watch(a.ctx, u.option, cursor, kvstore.Heartbeat) {
				if err != nil {
					if !errors.Is(err, context.Canceled) && !errors.Is(err, kvstore.ErrClosed) {
						u.err = err
					}
					break
				}
				cursor = e.Cursor()
				a.take(u, e)
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
}

func (a *audit) take(u *consumer, e kvstore.Event) {
	switch e.Kind {
	case kvstore.Stored:
		a.note(u, clustercheck.WatchEvent{Kind: clustercheck.Stored, Key: e.Key, Value: e.Value, Version: e.Version.Clock().Max()})
	case kvstore.Deleted, kvstore.Expired:
		a.note(u, clustercheck.WatchEvent{Kind: clustercheck.Gone, Key: e.Key})
	case kvstore.CaughtUp:
		a.note(u, clustercheck.WatchEvent{Kind: clustercheck.CaughtUp, AsOf: e.AsOf.Sub(a.origin)})
	case kvstore.Reset:
		a.note(u, clustercheck.WatchEvent{Kind: clustercheck.Reset})
	case kvstore.Stale:
		a.mu.Lock()
		u.stales, u.cause = u.stales+1, e.Cause
		a.mu.Unlock()
	}
	if u.pause != nil {
		u.pause()
	}
}

func (a *audit) note(u *consumer, s clustercheck.WatchEvent) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s.At = a.now()
	u.steps, u.asOf = append(u.steps, s), max(u.asOf, s.AsOf)
}

// behind returns a violation for each consumer that has not caught up beyond asOf.
func (a *audit) behind(asOf time.Duration) (found []check.Violation) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, u := range a.consumers {
		if u.asOf <= asOf {
			found = append(found, check.Violation{Rule: "K8", Why: fmt.Sprintf("watch %d is as of %v at %v: %v", i, u.asOf, a.now(), u.cause)})
		}
	}
	return found
}

// finish waits for the consumers to catch up, stops them, and checks their events against the history.
func (a *audit) finish(history []check.Op, patience time.Duration) []check.Violation {
	end := a.now()
	for a.behind(end) != nil && a.now() < end+patience {
		time.Sleep(soon)
	}
	found := a.behind(end)
	a.stop()
	for _, u := range a.consumers {
		call, _ := kvstore.CallOf([]kvstore.WatchOption{u.option})
		own := slices.DeleteFunc(slices.Clone(history), func(o check.Op) bool {
			return call.Key != "" && o.Key != call.Key || !strings.HasPrefix(o.Key, call.Prefix)
		})
		found = append(found, clustercheck.WatchViolations(own, u.steps)...)
		if u.err != nil {
			found = append(found, check.Violation{Rule: "K8", Why: fmt.Sprint("a watch has ended: ", u.err)})
		}
	}
	return found
}

func (a *audit) stop() {
	a.cancel()
	a.running.Wait()
}

// count adds the consumers' event counts to the map, by kind. The consumers must have stopped.
func (a *audit) count(into map[string]int) {
	for _, u := range a.consumers {
		into["stale"] += u.stales
		for _, s := range u.steps {
			into[[...]string{"began", "stored", "gone", "caught up", "reset"}[s.Kind]]++
		}
	}
}

// historyOf returns the simulation's calls, each annotated with the maximum clock skew.
func historyOf(c *kvtest.Cluster, skew time.Duration) []check.Op {
	history := c.History()
	for i := range history {
		history[i].Skew = skew
	}
	return history
}
