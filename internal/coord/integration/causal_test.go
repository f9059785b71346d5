//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestReplaces: a causal write supersedes what its version has seen and stays
// beside everything else, under every resolver.
func TestReplaces(t *testing.T) {
	for _, r := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		t.Run(r.String(), func(t *testing.T) {
			db := launch.Open(t, "", &kvstore.Options{Conflicts: r})
			launch.AwaitReady(t, db)
			var never kvstore.Version
			va, err := db.Put(ctx, "k", []byte("a"), kvstore.Replaces(never))
			require.NoError(t, err)
			vb, err := db.Put(ctx, "k", []byte("b"), kvstore.Replaces(never))
			require.NoError(t, err)
			require.True(t, va.Concurrent(vb))
			it, err := db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, "b", string(it.Value), "the newest")
			require.Equal(t, []string{"b", "a"}, sim.SiblingValues(it))
			require.True(t, it.Version.After(va) && it.Version.After(vb))

			// One sibling goes, the other stays.
			vc, err := db.Put(ctx, "k", []byte("c"), kvstore.Replaces(it.Siblings()[1].Version))
			require.NoError(t, err)
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"c", "b"}, sim.SiblingValues(it))
			require.False(t, vc.After(vb))

			// Its author's next write replaces its last one and nothing else.
			_, err = db.Put(ctx, "k", []byte("d"), kvstore.Replaces(vc))
			require.NoError(t, err)
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"d", "b"}, sim.SiblingValues(it))

			require.NoError(t, db.Delete(ctx, "k", kvstore.Replaces(vb)))
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"d"}, sim.SiblingValues(it))

			require.NoError(t, db.Delete(ctx, "k"))
			it, err = db.Get(ctx, "k")
			require.ErrorIs(t, err, kvstore.ErrNotFound)
			require.False(t, it.Version.Equal(never))
			require.NoError(t, db.Delete(ctx, "never"))

			v, err := db.Put(ctx, "k", []byte("e"), kvstore.Replaces(it.Version))
			require.NoError(t, err)
			require.True(t, v.After(it.Version))
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"e"}, sim.SiblingValues(it))
			require.True(t, it.Version.Equal(v))
		})
	}
}

// TestMergeFunc: the merged value is a view, stored by a causal write only.
func TestMergeFunc(t *testing.T) {
	longer := func(a, b []byte) []byte {
		if len(b) > len(a) || len(a) == len(b) && string(b) > string(a) {
			return b
		}
		return a
	}
	db := launch.Open(t, "", &kvstore.Options{Conflicts: kvstore.MergeFunc(longer)})
	launch.AwaitReady(t, db)
	for _, v := range []string{"x", "xxx", "xx"} {
		_, err := db.Put(ctx, "k", []byte(v))
		require.NoError(t, err)
	}
	it, err := db.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "xxx", string(it.Value))
	require.Equal(t, []string{"xx", "xxx", "x"}, sim.SiblingValues(it))
	again, err := db.Get(ctx, "k")
	require.NoError(t, err)
	require.True(t, again.Version.Equal(it.Version), "reading stores nothing")
	it.Value[0] = '?' // the caller's own
	require.Equal(t, "xxx", string(it.Siblings()[1].Value))

	_, err = db.Put(ctx, "k", again.Value, kvstore.Replaces(again.Version))
	require.NoError(t, err)
	it, err = db.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, []string{"xxx"}, sim.SiblingValues(it))
}

// TestUpdate: updates by many callers through all nodes add up. That is promised while
// nothing fails, and an owner that a busy machine holds up for 200 ms counts as hanging: so
// time is simulated, also for the race detector.
func TestUpdate(t *testing.T) { kvtest.Run(t, 1, nil, updatesAddUp) }

func updatesAddUp(c *kvtest.Cluster) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	t, dbs := c.T, []*kvstore.DB{c.Node(0).DB(), c.Node(1).DB(), c.Node(2).DB()}
	const callers, each = 6, 30
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for range each {
				_, err := dbs[caller%3].Update(ctx, "n", sim.IncrementDecimal)
				for errors.Is(err, kvstore.ErrConflict) {
					if kvstore.OutcomeOf(err) != kvstore.NotApplied {
						break
					}
					_, err = dbs[caller%3].Update(ctx, "n", sim.IncrementDecimal)
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	for _, db := range dbs {
		it, err := db.Get(ctx, "n")
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(callers*each), string(it.Value))
		require.Nil(t, it.Siblings())
	}
	t.Log(dbs[0].Metrics().Reruns, dbs[1].Metrics().Reruns, dbs[2].Metrics().Reruns)

	stop := errors.New("stop")
	_, err := dbs[0].Update(ctx, "n", func(kvstore.Item) ([]byte, error) { return nil, stop })
	require.ErrorIs(t, err, stop)
	_, err = dbs[0].Update(ctx, "n", sim.IncrementDecimal, kvstore.Replaces(kvstore.Version{}))
	require.ErrorIs(t, err, kvstore.ErrInvalid)
}

// TestUpdateTurns: updates of a key through one node take turns, so that fn runs
// once for each and none meets another.
func TestUpdateTurns(t *testing.T) {
	db := launch.Open(t, t.TempDir(), nil)
	launch.AwaitReady(t, db)
	const callers, each = 32, 10
	var runs atomic.Int64
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for range each {
				_, err := db.Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
					runs.Add(1)
					return sim.IncrementDecimal(it)
				})
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, callers*each, runs.Load())
	it, err := db.Get(ctx, "n")
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(callers*each), string(it.Value))
}

// TestSimUpdateContention: updates of one key through all nodes at the same time add
// up, and every node has its turn, also one whose function is slow.
func TestSimUpdateContention(t *testing.T) {
	for _, slow := range []time.Duration{0, 20 * time.Millisecond} {
		for node := range 3 {
			t.Run(fmt.Sprintf("node %d takes %v", node, slow), func(t *testing.T) {
				sim.Run(t, uint64(node+1), nil, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, 3)
					const callers = 4
					end := c.Now() + time.Second
					var updates, runs [3]atomic.Int64
					var wg sync.WaitGroup
					for n := range 3 {
						for range callers {
							wg.Go(func() {
								for c.Now() < end {
									_, err := c.Node(n).DB().Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
										runs[n].Add(1)
										if n == node {
											time.Sleep(slow)
										}
										return sim.IncrementDecimal(it)
									})
									if err != nil {
										c.T.Error(err)
									}
									updates[n].Add(1)
								}
							})
						}
					}
					wg.Wait()
					sum := int64(0)
					for n := range 3 {
						sum += updates[n].Load()
						require.Greater(c.T, updates[n].Load(), int64(2*callers))
						require.LessOrEqual(c.T, runs[n].Load(), 5*updates[n].Load()/2)
					}
					it, err := c.Node(0).DB().Get(ctx, "n")
					require.NoError(c.T, err)
					require.Equal(c.T, fmt.Sprint(sum), string(it.Value))
				})
			})
		}
	}
}

// TestSimUpdateHangs: a function that hangs holds up other updates of its key for its
// ballot's lease. What it returns after its deadline is not written.
func TestSimUpdateHangs(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		db := c.Node(0).DB()
		hangs, wake, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		began := c.Now()
		go func() {
			_, err := db.Update(ctx, "n", func(kvstore.Item) ([]byte, error) {
				close(hangs)
				<-wake
				return []byte("late"), nil
			})
			done <- err
		}()
		<-hangs
		short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		defer cancel()
		_, err := db.Update(short, "n", sim.IncrementDecimal)
		require.ErrorIs(c.T, err, kvstore.ErrTimeout)
		require.ErrorContains(c.T, err, "earlier calls of the key")
		require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))

		_, err = db.Put(ctx, "n", []byte("7"))
		require.NoError(c.T, err)
		_, err = c.Node(1).DB().Update(ctx, "n", sim.IncrementDecimal)
		require.NoError(c.T, err)
		_, err = db.Update(ctx, "n", sim.IncrementDecimal)
		require.NoError(c.T, err)
		require.Less(c.T, c.Now()-began, 250*time.Millisecond)
		time.Sleep(10 * time.Second) // MaxRequest of the one that hangs
		close(wake)
		err = <-done
		require.ErrorIs(c.T, err, kvstore.ErrTimeout)
		require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
		it, err := db.Get(ctx, "n")
		require.NoError(c.T, err)
		require.Equal(c.T, "9", string(it.Value))
	})
}

// TestSimUpdateGivenUp: a node that was refused, and does not come back, holds up
// the updates of others for a moment, once.
func TestSimUpdateGivenUp(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		stop := errors.New("stop")
		_, err := c.Node(0).DB().Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
			if it.Found() {
				return nil, stop
			}
			_, err := c.Node(1).DB().Update(ctx, "n", sim.IncrementDecimal)
			require.NoError(c.T, err)
			return sim.IncrementDecimal(it)
		})
		require.ErrorIs(c.T, err, stop)
		require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
		began := c.Now()
		for range 10 {
			_, err = c.Node(2).DB().Update(ctx, "n", sim.IncrementDecimal)
			require.NoError(c.T, err)
		}
		require.Less(c.T, c.Now()-began, 200*time.Millisecond)
	})
}

// TestCloseInUpdate: Close does not wait for the functions of callers, which may call
// it; what they return is not stored.
func TestCloseInUpdate(t *testing.T) {
	fs := vfs.NewMem(1)
	db, err := kvstore.Open("d", &kvstore.Options{FS: fs})
	require.NoError(t, err)
	launch.AwaitReady(t, db)
	_, err = db.Put(ctx, "k", []byte("old"))
	require.NoError(t, err)
	_, err = db.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
		for _, err := range db.Scan(ctx) {
			require.NoError(t, err)
			require.NoError(t, db.Close())
			break
		}
		return []byte("new"), nil
	})
	require.ErrorIs(t, err, kvstore.ErrClosed)
	require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
	db = launch.Open(t, "d", &kvstore.Options{FS: fs})
	launch.AwaitReady(t, db)
	it, err := db.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "old", string(it.Value))
}

// TestSimHotKeyFromAfar: a write from a far node succeeds although near ones overwrite its key many
// times during each of its round trips.
func TestSimHotKeyFromAfar(t *testing.T) {
	const key, far = "last seen", 0
	apart := &kvtest.Options{Distance: func(from, to int) time.Duration {
		if from == far || to == far {
			return 20 * time.Millisecond
		}
		return 0
	}}
	for name, write := range map[string]func(n *kvtest.Node, value []byte) error{
		"put": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value)
			return err
		},
		"put at All": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value, kvstore.All)
			return err
		},
		"delete": func(n *kvtest.Node, _ []byte) error { return n.Delete(ctx, key) },
		"batch": func(n *kvtest.Node, value []byte) error {
			var b kvstore.Batch
			b.Put(key, value)
			b.Delete("another")
			return n.Apply(ctx, &b)
		},
		"causal put": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value, kvstore.Replaces(kvstore.Version{}))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, apart, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				var near sync.WaitGroup
				var done atomic.Bool
				for node := 1; node <= 2; node++ {
					near.Go(func() {
						for i := node << 20; !done.Load(); i++ {
							_, err := c.Node(node).Put(ctx, key, check.NewTestValue(key, i, 40))
							assert.NoError(c.T, err)
							time.Sleep(10 * time.Millisecond)
						}
					})
				}
				for i := range 5 {
					assert.NoError(c.T, write(c.Node(far), check.NewTestValue(key, i, 40)), fmt.Sprint("write ", i))
				}
				done.Store(true)
				near.Wait()
				c.Check()
			})
		})
	}
}
