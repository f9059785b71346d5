package lock_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func TestOneHolderThroughAnyWayIn(t *testing.T) {
	for _, resolver := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		configure := func(_ int, o *kvstore.Options) { o.Conflicts, o.Read, o.Write = resolver, kvstore.One, kvstore.One }
		sim.RunWhenReady(t, &kvtest.Options{Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
			var last uint64
			ways := []kvstore.KV{c.Node(0).DB(), c.Node(1), c.Client(nil)}
			for _, kv := range ways {
				taking, cancel := context.WithCancel(ctx)
				l, err := lock.Acquire(taking, kv, name, ttl)
				cancel()
				require.NoError(t, err)
				require.Greater(t, l.Token(), last)
				last = l.Token()
				time.Sleep(3 * ttl)
				for _, other := range ways {
					_, err := lock.Try(ctx, other, name, ttl)
					require.ErrorIs(t, err, lock.ErrHeld)
					require.ErrorIs(t, err, kvstore.ErrConflict)
					require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
				}
				require.False(t, lost(l))
				require.NoError(t, l.Release(taking), "a context that has ended is good enough")
				require.True(t, lost(l))
				require.NoError(t, l.Release(ctx))
				free(t, kv)
			}
		})
	}
}

func TestAcquireWaits(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		first := try(t, c.Node(0))
		_, err := lock.Acquire(within(t, 2*ttl), c.Node(1), name, ttl)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "held by another")
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))

		began := c.Now()
		time.AfterFunc(ttl, func() { _ = first.Release(ctx) })
		require.Greater(t, once(t, c.Node(1)), first.Token())
		require.InDelta(t, ttl, c.Now()-began, float64(time.Second/2))

		c.Partition([]int{1})
		time.AfterFunc(20*time.Second, c.Heal)
		once(t, c.Node(1))
	})
}

func TestHolderIsToldBeforeTheNextBegins(t *testing.T) {
	for fault, strike := range map[string]func(c *kvtest.Cluster){
		"frozen":  func(c *kvtest.Cluster) { c.Freeze(0, 3*ttl) },
		"cut off": func(c *kvtest.Cluster) { c.Partition([]int{0}) },
		"crashed": func(c *kvtest.Cluster) { c.Crash(0) },
	} {
		t.Run(fault, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				first := try(t, c.Node(0))
				var told atomic.Int64
				context.AfterFunc(first.Context(), func() { told.Store(int64(c.Now())) })
				strike(c)
				second, err := lock.Acquire(ctx, c.Node(1), name, ttl)
				require.NoError(t, err)
				require.NotZero(t, told.Load())
				require.Greater(t, c.Now()-time.Duration(told.Load()), ttl/4)
				require.Greater(t, second.Token(), first.Token())

				c.Heal()
				time.Sleep(3 * ttl) // its renewals arrive now
				require.ErrorIs(t, first.Release(ctx), lock.ErrLost)
				time.Sleep(ttl)
				require.NoError(t, second.Release(ctx))
			})
		})
	}
}

func TestClientKeepsItsLockWhileOneNodeFails(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		l := try(t, c.Client(nil))
		for i := range 3 {
			c.Freeze(i, 2*ttl)
			time.Sleep(2 * ttl)
			c.Settle()
			c.Crash(i)
			time.Sleep(2 * ttl)
			c.Restart(i)
			c.Settle()
			time.Sleep(ttl)
		}
		require.NoError(t, l.Release(ctx))
	})
}

func TestLockThatWasBroken(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		first := try(t, c.Node(0))
		require.NoError(t, c.Node(1).Delete(ctx, name))
		second := try(t, c.Node(1))
		require.ErrorIs(t, first.Release(ctx), lock.ErrLost)
		require.ErrorIs(t, first.Release(ctx), lock.ErrLost)

		require.NoError(t, c.Node(1).Delete(ctx, name))
		time.Sleep(ttl / 3)
		require.ErrorIs(t, context.Cause(second.Context()), lock.ErrLost)
		free(t, c.Node(0))
	})
}

func TestReleaseOfALostLockIsBrief(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		l := try(t, c.Node(0))
		c.Crash(1)
		c.Crash(2)
		<-l.Lost()
		began := time.Now()
		require.ErrorIs(t, l.Release(ctx), lock.ErrLost)
		require.Less(t, time.Since(began), 2*time.Second)
	})
}

// mute lets the first n writes pass, and loses their answers.
func mute(n int64) func(func() error) error {
	var calls atomic.Int64
	return func(send func() error) error {
		err := send()
		if calls.Add(1) <= n {
			return kvstore.ErrPartial
		}
		return err
	}
}

func dropped(func() error) error { return kvstore.ErrPartial }

func TestLostAnswers(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		require.NoError(t, try(t, &line{db, mute(2), mute(1)}).Release(ctx), "of taking and of releasing")
		free(t, db)

		var puts atomic.Int64
		everyThird := func(send func() error) error {
			err := send()
			if puts.Add(1)%3 == 2 {
				return kvstore.ErrPartial
			}
			return err
		}
		l := try(t, &line{KV: db, put: everyThird})
		time.Sleep(3 * ttl)
		require.NoError(t, l.Release(ctx), "of renewals")
		free(t, db)

		_, err := lock.Try(ctx, &line{KV: db, put: mute(100)}, name, ttl)
		require.ErrorIs(t, err, kvstore.ErrPartial)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		free(t, db)

		_, err = lock.Try(ctx, &line{db, mute(100), dropped}, name, ttl)
		require.ErrorContains(t, err, "may stay taken for 6s")
		require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))

		time.Sleep(ttl)
		kv := &line{KV: db, del: dropped}
		l = try(t, kv)
		require.ErrorContains(t, l.Release(within(t, time.Second)), "may stay taken")
		kv.del = nil
		require.NoError(t, l.Release(ctx))
		free(t, db)
	})
}

func TestGivingUpLeavesNoLockBehind(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(0).DB(), c.Client(nil)} {
			for d := time.Duration(0); d < 12*time.Millisecond; d += 300 * time.Microsecond {
				l, err := lock.Acquire(within(t, d), kv, name, ttl)
				if err == nil {
					require.NoError(t, l.Release(ctx))
				} else {
					require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), err)
				}
				time.Sleep(50 * time.Millisecond)
				free(t, c.Node(1))
			}
		}
	})
}

// A write that was cancelled on its way begins after the claim has given up.
func TestCancelledClaimTellsOfItsWrite(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cancelled, cancel := context.WithCancel(ctx)
		defer cancel()
		var delayed func() error
		_, err := lock.Acquire(cancelled, &line{KV: c.Node(0), put: func(send func() error) error {
			delayed = send
			cancel()
			return kvtest.ErrCrashed
		}}, name, ttl)
		require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
		require.NoError(t, delayed(), "the lock was not taken after all")
	})
}

// An observer stands for a wrapper that traces a node.
type observer struct {
	kvstore.KV
	bridge.Observer
}

// A node begins its writes at once, so a claim that is cancelled at any moment can undo them.
func TestCancelledClaimAtANodeIsUndone(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		for _, kv := range []kvstore.KV{db, observer{db, bridge.Observer{Store: db}}, struct{ kvstore.KV }{db}} {
			for after := time.Duration(0); ; after += 200 * time.Microsecond {
				cancelled, cancel := context.WithCancel(ctx)
				time.AfterFunc(after, cancel)
				l, err := lock.Acquire(cancelled, kv, name, ttl)
				if err == nil {
					require.NoError(t, l.Release(ctx))
					break
				}
				require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%T after %v: %v", kv, after, err)
				free(t, db)
			}
		}
	})
}

// An impatientKV abandons a write as soon as its own context ends.
type impatientKV struct {
	kvstore.KV
	ctx context.Context
}

func (k impatientKV) Put(_ context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	return k.KV.Put(k.ctx, key, value, opts...)
}

func TestAbandonedWriteOfAClientIsInDoubt(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		kv, inDoubt := c.Client(nil), 0
		for after := time.Duration(0); ; after += 200 * time.Microsecond {
			cancelled, cancel := context.WithCancel(ctx)
			time.AfterFunc(after, cancel)
			l, err := lock.Acquire(cancelled, impatientKV{kv, cancelled}, name, ttl)
			if err == nil {
				require.NoError(t, l.Release(ctx))
				break
			}
			if kvstore.OutcomeOf(err) == kvstore.Unknown {
				inDoubt++
				time.Sleep(ttl + time.Second)
			}
			free(t, kv)
		}
		require.Positive(t, inDoubt)
	})
}

func TestLateAnswerIsNotTakenForTheLock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var other *lock.Lock
		late := func(send func() error) error {
			err := send()
			if other == nil {
				time.Sleep(ttl + time.Second)
				other = try(t, c.Node(1))
			}
			return err
		}
		_, err := lock.Try(ctx, &line{KV: c.Node(0), put: late}, name, ttl)
		require.ErrorIs(t, err, lock.ErrHeld)
		require.NoError(t, other.Release(ctx))
	})
}

// A write that was given up arrives after others have held the lock. The holder must not go on with it
// under its old token.
func TestLateClaimRenewsNothing(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var delayed func() error
		first := try(t, &line{KV: c.Node(0).DB(), put: func(send func() error) error {
			if delayed == nil {
				delayed = send
				return kvstore.ErrTimeout
			}
			return send()
		}})
		require.NoError(t, c.Node(1).Delete(ctx, name))
		once(t, c.Node(1))
		require.NoError(t, delayed())
		time.Sleep(ttl / 3)
		require.ErrorIs(t, first.Release(ctx), lock.ErrLost)
		free(t, c.Node(1))
	})
}

// A careless KV drops the options of puts, or else those of deletes.
type careless struct {
	*kvstore.DB
	puts bool
}

func (c careless) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	if c.puts {
		opts = nil
	}
	return c.DB.Put(ctx, key, value, opts...)
}

func (c careless) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	if !c.puts {
		opts = nil
	}
	return c.DB.Delete(ctx, key, opts...)
}

func TestErrorsNameALockInAGroup(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Partition([]int{0}, []int{1, 2})
		_, err := lock.Try(ctx, c.Node(0), kvstore.Group("jobs").Key("nightly"), ttl)
		require.ErrorContains(t, err, `"nightly" of group "jobs"`)
		require.NotContains(t, err.Error(), `\xff`)
	})
}

func TestRefusals(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		l := try(t, db)
		for _, kv := range []kvstore.KV{careless{db, true}, careless{db, false}} {
			_, err := lock.Acquire(ctx, kv, name, ttl)
			require.ErrorIs(t, err, kvstore.ErrInvalid)
			require.ErrorContains(t, err, "ignores conditions")
		}
		require.NoError(t, l.Release(ctx), "the holder is unharmed")

		_, err := lock.Acquire(ctx, db, name, 30)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		_, err = lock.Acquire(ctx, db, "", ttl)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		_, err = db.Put(ctx, name, []byte("data"))
		require.NoError(t, err)
		_, err = lock.Acquire(ctx, db, name, ttl)
		require.ErrorIs(t, err, kvstore.ErrWrongType)
		c.Stop(0)
		_, err = lock.Acquire(ctx, db, "other", ttl)
		require.ErrorIs(t, err, kvstore.ErrClosed)
	})
}

func TestReleaseDuringARenewal(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(0).DB(), c.Client(nil)} {
			for d := time.Duration(0); d < 12*time.Millisecond; d += 500 * time.Microsecond {
				due := time.After(ttl/4 + d)
				l := try(t, kv)
				<-due
				require.NoError(t, l.Release(ctx), d)
				time.Sleep(ttl / 2)
				free(t, c.Node(1))
			}
		}
	})
}

func TestManyWaitersAllGetTheirTurn(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var holders atomic.Int32
		var waiters sync.WaitGroup
		for i := range 48 {
			waiters.Go(func() {
				l, err := lock.Acquire(within(t, time.Minute), c.Node(i%3).DB(), name, ttl)
				if assert.NoError(t, err) {
					assert.EqualValues(t, 1, holders.Add(1))
					time.Sleep(10 * time.Millisecond)
					holders.Add(-1)
					assert.NoError(t, l.Release(ctx))
				}
			})
		}
		waiters.Wait()
	})
}

func TestPlainDeleteByASlowerClockFreesTheLock(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(0, 200*time.Millisecond)
		c.Skew(1, -200*time.Millisecond)
		for i := range 20 {
			l := try(t, c.Node(i%2))
			require.NoError(t, c.Node(1-i%2).Delete(ctx, name))
			free(t, c.Node(2))
			require.ErrorIs(t, l.Release(ctx), lock.ErrLost)
		}
	})
}
