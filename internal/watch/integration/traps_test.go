//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// Nodes 0 to 2 of a stage own all keys. Two more own none.
const watching, writing = 3, 4

var (
	key   = flags.Key("k")
	other = flags.Key("other")
)

// A stage is a cluster in which every message takes a millisecond, unless its way is slowed.
type stage struct {
	*kvtest.Cluster
	*audit
	writer *kvtest.Node
	slowed [8][8]atomic.Int64
}

func (s *stage) slow(from, to int, d time.Duration) { s.slowed[from][to].Store(int64(d)) }

func (s *stage) sever(i int, others ...int) {
	for _, j := range others {
		s.Cut(i, j)
		s.Cut(j, i)
	}
}

func (s *stage) put(key, value string, opts ...kvstore.PutOption) {
	s.T.Helper()
	put(s.Cluster, s.writer, key, value, opts...)
}

// watch starts a consumer of the group, and gives it a moment.
func (s *stage) watch() {
	s.start(&consumer{option: flags}, s.Node(watching))
	time.Sleep(soon)
}

// play runs a scene, heals, reads the keys once more, and gives what the proof check finds.
func play(t *testing.T, configure func(*kvstore.Options), scene func(s *stage)) (found []check.Violation) {
	s := &stage{}
	o := &kvtest.Options{Nodes: 5, Spares: 3, MinDelay: time.Millisecond, MaxDelay: time.Millisecond,
		Distance: func(from, to int) time.Duration { return time.Duration(s.slowed[from][to].Load()) }}
	o.Configure = func(i int, o *kvstore.Options) {
		o.Proxy, o.Partitions, o.MaxRequest, o.MemoryBytes = i == watching || i == writing, 16, 2*time.Second, 1<<20
		if configure != nil {
			configure(o)
		}
	}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		s.Cluster, s.audit, s.writer = c, newAudit(c.Now()), c.Node(writing)
		defer s.stop()
		awaitMembers(c, 5)
		c.Settle()
		scene(s)
		time.Sleep(2 * time.Second)
		c.Heal()
		_, _ = s.writer.Get(ctx, key) // the history has the outcome
		found = s.finish(historyOf(c, 0), 30*time.Second)
	})
	return found
}

// forEachOwner plays a scene with the owners in every order.
func forEachOwner(scene func(s *stage, a, b, c int)) func(*testing.T) []check.Violation {
	return func(t *testing.T) (found []check.Violation) {
		for _, roles := range [][3]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
			found = append(found, play(t, nil, func(s *stage) { scene(s, roles[0], roles[1], roles[2]) })...)
		}
		return found
	}
}

func once(scene func(s *stage)) func(*testing.T) []check.Violation {
	return func(t *testing.T) []check.Violation { return play(t, nil, scene) }
}

// traps are sequences that a simpler watch gets wrong, with the rules that each needs.
var traps = []struct {
	name  string
	needs []defences.Rule
	run   func(*testing.T) []check.Violation
}{
	{"acknowledged where the watcher does not look", []defences.Rule{defences.WatchQuorum}, once(func(s *stage) {
		s.watch()
		s.Partition([]int{watching, 2})
		s.put(key, "1")
	})},

	// C reports a write that a read at A and B does not find. Then A stores it, acknowledges it, and
	// is cut off. B and C both answer, and neither has anything more to report.
	{"acknowledged after its only report", []defences.Rule{defences.WatchCover}, forEachOwner(func(s *stage, a, b, c int) {
		s.watch()
		s.sever(b, a, c, writing)
		s.slow(writing, a, 60*time.Millisecond)
		time.AfterFunc(40*time.Millisecond, func() { s.sever(a, watching) })
		s.put(key, "1")
	})},

	{"values that are there before", []defences.Rule{defences.WatchListed, defences.WatchOpen}, once(func(s *stage) {
		s.put(key, "1")
		time.Sleep(soon)
		s.start(&consumer{option: kvstore.Key(key)}, s.Node(watching)) // a single key is read, and not loaded
		s.watch()
	})},

	// The watch begins at each moment between the write's arrival at the logs and its end.
	{"a write in the log while the watch begins", nil, func(t *testing.T) (found []check.Violation) {
		for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncEvery(time.Second), kvstore.SyncNever} {
			found = append(found, play(t, func(o *kvstore.Options) { o.Sync = policy }, func(s *stage) {
				for owner := range 3 {
					s.SlowDisk(owner, 8*time.Millisecond)
				}
				for i := range 40 {
					key := fmt.Sprint("key", i)
					s.running.Go(func() {
						time.Sleep(6 * time.Millisecond)
						s.put(key, "1")
					})
					time.Sleep(time.Duration(i) * time.Millisecond / 2)
					s.start(&consumer{option: kvstore.Key(key)}, s.Node(watching))
					time.Sleep(50 * time.Millisecond)
				}
			})...)
		}
		return found
	}},

	{"a tombstone that was purged", []defences.Rule{defences.WatchMissing, defences.WatchRelist}, once(func(s *stage) {
		s.put(key, "1")
		s.watch()
		s.Partition([]int{watching})
		s.deleteAndPurge()
	})},

	{"a tombstone that was purged while the watching node was down", nil, once(func(s *stage) {
		s.put(key, "1")
		s.watch()
		s.Crash(watching)
		s.deleteAndPurge()
		s.Restart(watching)
	})},

	// The new owners get the value in tables, of which they report nothing.
	{"a move to three other owners", []defences.Rule{defences.WatchEpoch}, once(func(s *stage) {
		s.put(key, "1")
		s.watch()
		s.sever(watching, 0, 1, 2)
		s.put(key, "2")
		change := kvstore.Change{Remove: []string{"n0", "n1", "n2"}}
		for i := 5; i < 8; i++ {
			change.Add = append(change.Add, ring.Node{ID: s.Node(i).ID()})
			time.AfterFunc(time.Second, func() { s.Restart(i) })
		}
		for _, err := range s.writer.DB().Change(ctx, change) {
			require.NoError(s.T, err)
		}
		time.Sleep(10 * time.Second)
	})},

	{"replies that are lost", []defences.Rule{defences.WatchResend}, once(func(s *stage) {
		s.watch()
		for owner := range 3 {
			s.Cut(owner, watching)
		}
		s.put(key, "1")
		time.Sleep(20 * time.Millisecond)
		s.Heal()
		s.start(&consumer{option: kvstore.Key(other)}, s.Node(watching)) // for new requests on the same links
	})},

	{"a renewal whose report comes after the deadline", []defences.Rule{defences.WatchRenewal}, once(func(s *stage) {
		s.put(key, "1", kvstore.TTL(time.Second))
		s.watch()
		for owner := range 3 {
			s.slow(owner, watching, 200*time.Millisecond)
		}
		time.Sleep(800 * time.Millisecond)
		s.put(key, "2", kvstore.TTL(time.Hour))
	})},

	{"a second watcher of a feed that lags", []defences.Rule{defences.WatchStart}, once(func(s *stage) {
		s.put(key, "1")
		s.watch()
		s.Partition([]int{watching})
		require.NoError(s.T, s.writer.Delete(ctx, key))
		time.Sleep(time.Millisecond)
		s.watch()
	})},

	// The watcher hears only C, which has a failed write and then loses it.
	{"a failed write on a disk that is lost", nil, once(func(s *stage) {
		s.put(key, "1")
		s.watch()
		s.Partition([]int{watching, writing, 2})
		_, err := s.writer.Put(ctx, key, []byte("failed"))
		require.Equal(s.T, kvstore.Unknown, kvstore.OutcomeOf(err))
		s.Crash(2)
		s.LoseDisk(2)
		s.Heal()
		s.Restart(2)
		awaitMembers(s.Cluster, 5)
		time.Sleep(5 * time.Second)
		reads := s.Node(watching).DB().Metrics().Gets
		time.Sleep(5 * time.Second)
		require.Equal(s.T, reads, s.Node(watching).DB().Metrics().Gets, "the lost write is still looked for")
	})},

	{"a delete that a slow consumer has missed", []defences.Rule{defences.WatchLog}, once(func(s *stage) {
		s.put(key, "1")
		s.start(&consumer{option: flags, pause: func() { time.Sleep(2 * time.Second) }}, s.Node(watching))
		time.Sleep(soon)
		require.NoError(s.T, s.writer.Delete(ctx, key))
		for i := range 30 {
			time.Sleep(30 * time.Millisecond)
			s.put(other, fmt.Sprint(i))
		}
	})},

	// The value gets the vote of C alone, and a rival that does not hear C wins.
	{"a conditional write that loses", nil, forEachOwner(func(s *stage, a, b, c int) {
		s.put(key, "1", kvstore.IfAbsent)
		first, err := s.writer.Get(ctx, key)
		require.NoError(s.T, err)
		s.watch()
		s.slow(a, writing, 10*time.Millisecond)
		s.slow(b, writing, 10*time.Millisecond)
		time.AfterFunc(5*time.Millisecond, func() {
			s.Cut(writing, a)
			s.Cut(writing, b)
		})
		s.running.Go(func() { _, _ = s.writer.Put(ctx, key, []byte("one vote"), kvstore.IfUnchanged(first.Version)) })
		time.Sleep(soon)
		held, err := probe.RawStoredValue(s.Node(c).DB(), key)
		require.NoError(s.T, err)
		require.NotEmpty(s.T, held)
		s.sever(c, a, b)
		_, _ = s.Node(a).Put(ctx, key, []byte("rival"), kvstore.IfUnchanged(first.Version)) // a read of the watch may have chosen the first
		since := s.Now()
		time.Sleep(2500 * time.Millisecond)
		require.Empty(s.T, s.behind(since))
	})},
}

// deleteAndPurge returns when no owner has a trace of the key.
func (s *stage) deleteAndPurge() {
	require.NoError(s.T, s.writer.Delete(ctx, key))
	time.Sleep(100 * time.Second)
	for owner := range 3 {
		db := s.Node(owner).DB()
		require.NoError(s.T, probe.Compact(db))
		own, err := probe.Store(db).Read([]byte(key))
		require.NoError(s.T, err)
		require.False(s.T, own.Found())
	}
}

func TestTraps(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, trap := range traps {
		t.Run(trap.name, func(t *testing.T) { require.Empty(t, trap.run(t)) })
	}
}

// TestSlowReadOfSiblings: a read that outlasts one value and finds a later one does not show the two side by side.
func TestSlowReadOfSiblings(t *testing.T) {
	play(t, nil, func(s *stage) {
		watched, stop := context.WithTimeout(ctx, 5*time.Second)
		defer stop()
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			time.Sleep(2 * time.Second)
			for owner := range 3 {
				s.slow(watching, owner, 400*time.Millisecond)
			}
			s.put(key, "brief", kvstore.TTL(200*time.Millisecond))
			time.Sleep(300 * time.Millisecond)
			s.put(key, "later", kvstore.Replaces(kvstore.Version{}))
		})
		var told [][]string
		for e := range s.Node(watching).DB().Watch(watched, flags) {
			if e.Kind == kvstore.Stored {
				told = append(told, sim.SiblingValues(e.Item))
			}
		}
		require.Equal(t, [][]string{{"later"}}, told)
	})
}
