//go:build system || invariants

package soak

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"strconv"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

const stepTimeout = 30 * time.Second

// A step makes a few calls, and checks their answers. It returns the errors of the calls.
type step func(context.Context) error

// jobs are what each node does, a step at a time. The three nodes make about 20 calls a second.
var jobs = []struct {
	name  string
	every time.Duration
	start func(*load) step
}{
	{"sessions", sessionEvery, (*load).sessions},
	{"counters", 2 * time.Second, (*load).counters},
	{"locks", 5 * time.Second, (*load).locks},
	{"watches", 5 * time.Second, (*load).shortWatches},
}

// A tally holds each job's step counts since the start, and the wrong answers since the previous tally.
type tally struct {
	Steps, Failed map[string]int
	Wrong         []string
}

// A load is the application workload of one node.
type load struct {
	db      *kvstore.DB
	id      string
	cancel  context.CancelFunc
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		tally
	}
}

func startLoad(db *kvstore.DB, id string) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{db: db, id: id, cancel: cancel}
	l.mu.tally = tally{Steps: map[string]int{}, Failed: map[string]int{}}
	for _, job := range jobs {
		l.running.Go(func() { l.repeat(ctx, job.name, job.every, job.start(l)) })
	}
	l.running.Go(func() { l.longWatch(ctx) })
	return l
}

func (l *load) stop() {
	l.cancel()
	l.running.Wait()
}

// repeat takes steps at a fixed rate. It does not make up for those that a slow or stopped machine has missed.
func (l *load) repeat(ctx context.Context, job string, every time.Duration, next step) {
	for ticks := time.Tick(every); ctx.Err() == nil; <-ticks {
		stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
		err := next(stepCtx)
		cancel()
		l.mu.Lock()
		l.mu.Steps[job]++
		if err != nil {
			l.mu.Failed[job]++
		}
		l.mu.Unlock()
		if err != nil {
			log.Printf("a step of %s has failed: %v", job, err)
		}
	}
}

// wrong records an answer that violates a guarantee.
func (l *load) wrong(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.Wrong = append(l.mu.Wrong, fmt.Sprintf(format, args...))
}

func (l *load) takeTally() tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	taken := tally{maps.Clone(l.mu.Steps), maps.Clone(l.mu.Failed), l.mu.Wrong}
	l.mu.Wrong = nil
	return taken
}

// counters adds to a counter of this node, whose count is known, and to one that all nodes share.
func (l *load) counters() step {
	var tried, acknowledged, lastShared int64
	return func(ctx context.Context) error {
		tried++
		own, err := l.db.Counter("count/"+l.id).AddAndGet(ctx, 1)
		if err != nil {
			return err
		}
		acknowledged++
		if own < acknowledged || own > tried {
			l.wrong("a counter is %d after %d adds, of which %d were acknowledged", own, tried, acknowledged)
		}

		shared, err := l.db.Counter("count/all").AddAndGet(ctx, 1)
		if err != nil {
			return err
		}
		if shared <= lastShared {
			l.wrong("an add took the shared counter from %d to %d", lastShared, shared)
		}
		lastShared = shared
		return nil
	}
}

// locks takes the lock that all nodes want. Each holder leaves its token for the next one to compare.
func (l *load) locks() step {
	return func(ctx context.Context) error {
		held, err := lock.Acquire(ctx, l.db, "lock", 15*time.Second)
		if err != nil {
			return err
		}
		var earlier uint64
		_, err = l.db.Update(ctx, "token", func(it kvstore.Item) ([]byte, error) {
			earlier = l.numberIn(it)
			return fmt.Append(nil, held.Token()), nil
		})
		// Release fails if the lock was lost, and then a later holder may have come first.
		err = errors.Join(err, held.Release(ctx))
		if err == nil && earlier > held.Token() {
			l.wrong("the lock has the token %d, but an earlier holder had %d", held.Token(), earlier)
		}
		return err
	}
}

// shortWatches returns a step that starts a watch on this node's flag, increments the flag, and waits for the
// event.
func (l *load) shortWatches() step {
	key := "flag/" + l.id
	var next, acknowledged uint64
	return func(ctx context.Context) error {
		next++
		var seen uint64
		for e, err := range l.db.Watch(ctx, kvstore.Key(key)) {
			switch {
			case err != nil:
				return err
			case e.Kind == kvstore.Stored:
				seen = l.numberIn(e.Item)
			case e.Kind == kvstore.CaughtUp && acknowledged < next:
				if seen < acknowledged {
					l.wrong("a new watch has caught up at %d, but %d was acknowledged before", seen, acknowledged)
				}
				if _, err := l.db.Put(ctx, key, fmt.Append(nil, next)); err != nil {
					return err
				}
				acknowledged = next
			}
			if seen == next {
				break
			}
		}
		return nil
	}
}

// longWatch follows the flags of all nodes for the whole run. They only ever rise.
func (l *load) longWatch(ctx context.Context) {
	seen := map[string]uint64{}
	for e, err := range l.db.Watch(ctx, kvstore.Prefix("flag/")) {
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			l.wrong("the long watch has ended: %v", err)
		case e.Kind == kvstore.Stored || e.Kind == kvstore.Deleted || e.Kind == kvstore.Expired:
			flag := l.numberIn(e.Item)
			if flag < seen[e.Key] {
				l.wrong("the long watch saw %s go back from %d to %d", e.Key, seen[e.Key], flag)
			}
			seen[e.Key] = flag
		}
	}
}

// numberIn parses an item's value as a number. It returns 0 for a missing value.
func (l *load) numberIn(it kvstore.Item) uint64 {
	if !it.Found() {
		return 0
	}
	n, err := strconv.ParseUint(string(it.Value), 10, 64)
	if err != nil {
		l.wrong("%s holds %q, which nobody wrote", it.Key, it.Value)
	}
	return n
}
