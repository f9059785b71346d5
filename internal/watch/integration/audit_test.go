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
	"example.com/kvstore/kvtest"
)

// An audit runs consumers with heartbeats, and has the proof check judge them.
type audit struct {
	origin  time.Time // of the clock of the history
	ctx     context.Context
	cancel  func()
	running sync.WaitGroup

	mu        sync.Mutex
	consumers []*consumer
}

// A consumer keeps one map up to date, through as many watches as it takes.
type consumer struct {
	option kvstore.WatchOption
	// pause, if set, is called after each event.
	pause  func()
	steps  []check.WatchEvent
	asOf   time.Duration
	stales int
	cause  error // of the last Stale
	err    error // which no fault explains
}

func (a *audit) now() time.Duration { return time.Since(a.origin) }

// newAudit is given the present reading of the history's clock.
func newAudit(now time.Duration) *audit {
	a := &audit{origin: time.Now().Add(-now)}
	a.ctx, a.cancel = context.WithCancel(ctx)
	return a
}

// start has a consumer watch at one of the places. If that goes it turns to the next, with its cursor.
func (a *audit) start(u *consumer, places ...kvstore.Watcher) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.consumers = append(a.consumers, u)
	a.running.Go(func() {
		var cursor kvstore.WatchCursor
		for i := 0; a.ctx.Err() == nil; i++ {
			a.note(u, check.WatchEvent{Step: check.Began})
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
		a.note(u, check.WatchEvent{Step: check.Stored, Key: e.Key, Value: e.Value, Version: e.Version.Clock().Max()})
	case kvstore.Deleted, kvstore.Expired:
		a.note(u, check.WatchEvent{Step: check.Gone, Key: e.Key})
	case kvstore.CaughtUp:
		a.note(u, check.WatchEvent{Step: check.CaughtUp, AsOf: e.AsOf.Sub(a.origin)})
	case kvstore.Reset:
		a.note(u, check.WatchEvent{Step: check.Reset})
	case kvstore.Stale:
		a.mu.Lock()
		u.stales, u.cause = u.stales+1, e.Cause
		a.mu.Unlock()
	}
	if u.pause != nil {
		u.pause()
	}
}

func (a *audit) note(u *consumer, s check.WatchEvent) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s.At = a.now()
	u.steps, u.asOf = append(u.steps, s), max(u.asOf, s.AsOf)
}

// behind gives the consumers that have no proof of a time.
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

// finish gives the consumers time to catch up with the present, ends them, and judges them.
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
		found = append(found, check.Watched(own, u.steps)...)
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

// count tells how many steps of a kind, and how many Stale, all consumers had. They must have ended.
func (a *audit) count(into map[string]int) {
	for _, u := range a.consumers {
		into["stale"] += u.stales
		for _, s := range u.steps {
			into[[...]string{"began", "stored", "gone", "caught up", "reset"}[s.Step]]++
		}
	}
}

// historyOf gives the calls of a simulation whose clocks have differed by so much at most.
func historyOf(c *kvtest.Cluster, skew time.Duration) []check.Op {
	history := c.History()
	for i := range history {
		history[i].Skew = skew
	}
	return history
}
