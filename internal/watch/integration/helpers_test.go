//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

var ctx = context.Background()

const flags = kvstore.Group("flags")

// A follower runs a watch, records its events and applies them to a map.
type follower struct {
	c    *kvtest.Cluster
	stop func()

	mu     sync.Mutex
	events []kvstore.Event
	values map[string]string // by name
	asOf   time.Time
	err    error
}

func follow(c *kvtest.Cluster, w kvstore.Watcher, opts ...kvstore.WatchOption) *follower {
	ctx, cancel := context.WithCancel(ctx)
	f, done := &follower{c: c, values: map[string]string{}}, make(chan struct{})
	f.stop = func() {
		cancel()
		<-done
	}
	c.T.Cleanup(f.stop)
	go func() {
		defer close(done)
		for e, err := range w.Watch(ctx, opts...) {
			f.take(e, err)
		}
	}()
	return f
}

func (f *follower) take(e kvstore.Event, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil {
		f.err = err
		return
	}
	f.events = append(f.events, e)
	switch e.Kind {
	case kvstore.Stored:
		f.values[e.Name()] = string(e.Value)
	case kvstore.Deleted, kvstore.Expired:
		delete(f.values, e.Name())
	case kvstore.CaughtUp:
		f.asOf = e.AsOf
	}
}

// within waits, in virtual time, until ok holds.
func within(c *kvtest.Cluster, limit time.Duration, what string, ok func() bool) {
	c.T.Helper()
	for start := time.Now(); !ok(); time.Sleep(min(limit/50, 20*time.Millisecond)) {
		if time.Since(start) > limit {
			c.T.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// told returns the events so far as strings. Consecutive CaughtUp events are collapsed into one.
func (f *follower) told() (all []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.events {
		switch text := e.Kind.String(); {
		case e.Kind == kvstore.Stored:
			all = append(all, fmt.Sprintf("%s=%s", e.Name(), e.Value))
		case e.Key != "":
			all = append(all, text+" "+e.Name())
		case e.Kind != kvstore.CaughtUp || len(all) == 0 || all[len(all)-1] != text:
			all = append(all, text)
		}
	}
	return all
}

// tells waits for the given events, and requires that the follower received no others.
func (f *follower) tells(limit time.Duration, want ...string) {
	f.c.T.Helper()
	for start := time.Now(); len(f.told()) < len(want) && time.Since(start) < limit; {
		time.Sleep(min(limit/50, 20*time.Millisecond))
	}
	require.Equal(f.c.T, want, f.told(), "the watch has ended with: %v", f.ended())
}

// ends waits until the follower's latest events equal want.
func (f *follower) ends(limit time.Duration, want ...string) {
	f.c.T.Helper()
	within(f.c, limit, fmt.Sprint(want), func() bool {
		told := f.told()
		return slices.Equal(told[max(len(told)-len(want), 0):], want)
	})
}

func (f *follower) last() kvstore.Event {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.events[len(f.events)-1]
}

func (f *follower) ended() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// state returns the value for name, and the time of the last CaughtUp event.
func (f *follower) state(name string) (value string, asOf time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.values[name], f.asOf
}

func put(c *kvtest.Cluster, kv kvstore.KV, key, value string, opts ...kvstore.PutOption) {
	c.T.Helper()
	_, err := kv.Put(ctx, key, []byte(value), opts...)
	require.NoError(c.T, err)
}
