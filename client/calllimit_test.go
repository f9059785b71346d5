package client_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
	"example.com/kvstore/transport"
)

// A stuckContext blocks the call that asks for its deadline, which keeps that call under way.
type stuckContext struct {
	context.Context
	released chan struct{}
}

func (c stuckContext) Deadline() (time.Time, bool) {
	<-c.released
	return time.Time{}, false
}

// holdPlace keeps one call of kv under way until release is called.
func holdPlace(t *testing.T, kv kvstore.KV) (release func()) {
	stuck := stuckContext{ctx, make(chan struct{})}
	var call sync.WaitGroup
	call.Go(func() {
		_, err := kv.Put(stuck, "held", nil)
		assert.NotErrorIs(t, err, kvstore.ErrOverloaded)
	})
	synctest.Wait()
	release = sync.OnceFunc(func() {
		close(stuck.released)
		call.Wait()
	})
	t.Cleanup(release)
	return release
}

// A limitedStore is a store whose calls are subject to a MaxCalls of 1.
type limitedStore struct {
	kvstore.Store
	db *kvstore.DB
	// fill takes the only place.
	fill    func() (release func())
	refused func() uint64
	// isLocal is set if the caller's own process refuses the calls.
	isLocal bool
}

// withEachLimit runs test against the limit of an embedded node, of a client, and of a client's node.
func withEachLimit(t *testing.T, o kvstore.Options, test func(*testing.T, limitedStore)) {
	for _, where := range []string{"embedded", "client", "remote node"} {
		t.Run(where, func(t *testing.T) {
			inMemory(t, func(t *testing.T, net *transport.Network) {
				o := o
				o.Listen = "node"
				o.Transport = net.Transport("node")
				remote := &client.Options{Transport: net.Outside("client")}
				if where == "client" {
					remote.MaxCalls = 1
				} else {
					o.MaxCalls = 1
				}
				db := open(t, o)
				cl := dial(t, "node", remote)
				s := limitedStore{Store: cl, db: db, isLocal: where != "remote node"}
				s.fill = func() func() { return holdPlace(t, db) }
				s.refused = func() uint64 { return db.Metrics().RefusedCalls }
				switch where {
				case "embedded":
					s.Store = db
				case "client":
					s.fill = func() func() { return holdPlace(t, cl) }
					s.refused = func() uint64 { return cl.Metrics().RefusedCalls }
				}
				test(t, s)
			})
		})
	}
}

func setTo(value string) func(kvstore.Item) ([]byte, error) {
	return func(kvstore.Item) ([]byte, error) { return []byte(value), nil }
}

// keyCalls returns one call of each kind on the key "k", by name.
func keyCalls(s kvstore.Store) map[string]func() error {
	value := []byte("new")
	var b kvstore.Batch
	b.Put("k", value)
	keys := []string{"k"}
	change := setTo("new")
	ttl := []kvstore.PutOption{kvstore.TTL(time.Hour)}
	keepTTL := []kvstore.PutOption{kvstore.KeepTTL}
	ifAbsent := []kvstore.PutOption{kvstore.IfAbsent}
	scan := s.Scan(ctx)
	var scanErr error
	keepError := func(_ kvstore.Item, err error) bool {
		scanErr = err
		return true
	}
	return map[string]func() error{
		"Get":          func() error { return errorOf(s.Get(ctx, "k")) },
		"Put":          func() error { return errorOf(s.Put(ctx, "k", value)) },
		"Put TTL":      func() error { return errorOf(s.Put(ctx, "k", value, ttl...)) },
		"Put KeepTTL":  func() error { return errorOf(s.Put(ctx, "k", value, keepTTL...)) },
		"Put IfAbsent": func() error { return errorOf(s.Put(ctx, "k", value, ifAbsent...)) },
		"Delete":       func() error { return s.Delete(ctx, "k") },
		"Touch":        func() error { return s.Touch(ctx, "k", time.Hour) },
		"Update":       func() error { return errorOf(s.Update(ctx, "k", change)) },
		"GetMany":      func() error { return errorOf(s.GetMany(ctx, keys)) },
		"Apply":        func() error { return s.Apply(ctx, &b) },
		"Add":          func() error { return s.Counter("k").Add(ctx, 1) },
		"AddAndGet":    func() error { return errorOf(s.Counter("k").AddAndGet(ctx, 1)) },
		"Mutate": func() error {
			return s.(kvstore.Mutator).Mutate(ctx, "k", crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, kvstore.Default)
		},
		"Contains": func() error { return errorOf(s.Set("k").Contains(ctx, "e")) },
		"Scan": func() error {
			scan(keepError)
			return scanErr
		},
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestMaxCallsRefusesEveryKindOfCall(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		written := put(t, s, "k", "1")
		release := s.fill()
		for name, call := range keyCalls(s.Store) {
			before := s.refused()
			began := time.Now()
			err := call()
			require.ErrorIs(t, err, kvstore.ErrOverloaded, name)
			require.ErrorContains(t, err, "MaxCalls", name)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), name)
			require.True(t, kvstore.Retryable(err), name)
			require.Greater(t, s.refused(), before, name)
			if s.isLocal {
				require.Equal(t, before+1, s.refused(), name)
				require.Zero(t, time.Since(began), name)
			}
		}
		release()
		require.Equal(t, written, get(t, s, "k").Version)
		m := s.db.Metrics()
		require.Zero(t, m.FailedGets+m.FailedWrites)
	})
}

func TestRefusalAllocatesNothing(t *testing.T) {
	if invariants.Enabled {
		t.Skip("the invariant checks allocate")
	}
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		if !s.isLocal {
			return
		}
		s.fill()
		for name, call := range keyCalls(s.Store) {
			if name == "Put KeepTTL" || name == "Contains" {
				continue // These wrap their arguments before they become another call.
			}
			assert.Zero(t, testing.AllocsPerRun(100, func() { _ = call() }), name)
		}
	})
}

func TestEveryCallFreesItsPlace(t *testing.T) {
	for _, conflicts := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		withEachLimit(t, kvstore.Options{Conflicts: conflicts}, func(t *testing.T, s limitedStore) {
			// Some of these calls fail, for example because of the value's type.
			for name, call := range keyCalls(s.Store) {
				require.NotErrorIs(t, call(), kvstore.ErrOverloaded, name)
			}
			require.Panics(t, func() {
				_, _ = s.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { panic("in the function") })
			})
			time.Sleep(time.Second)
			require.Zero(t, s.refused())
			// A call that had freed its place twice would leave a second one.
			s.fill()
			require.ErrorIs(t, errorOf(s.Get(ctx, "k")), kvstore.ErrOverloaded)
		})
	}
}

func TestCallsNestedInAnUpdateAreAdmitted(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.LocalOne} {
			_, err := s.Update(ctx, "outer", func(kvstore.Item) ([]byte, error) {
				it, err := s.Update(ctx, "inner", func(kvstore.Item) ([]byte, error) {
					return []byte("v"), errorOf(s.Put(ctx, "innermost", nil))
				})
				return it.Value, err
			}, level)
			require.NoError(t, err)
		}
		require.Zero(t, s.refused())
	})
}

func TestWaitsForAKeyHoldNoPlace(t *testing.T) {
	for _, conflicts := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		withEachLimit(t, kvstore.Options{Conflicts: conflicts}, func(t *testing.T, s limitedStore) {
			var updates sync.WaitGroup
			for range 10 {
				updates.Go(func() {
					_, err := s.Update(ctx, "busy", func(it kvstore.Item) ([]byte, error) {
						time.Sleep(50 * time.Millisecond)
						return append(it.Value, 'x'), nil
					})
					assert.NoError(t, err)
				})
				time.Sleep(time.Millisecond)
			}
			put(t, s, "other", "v")
			updates.Wait()
			require.Zero(t, s.refused())
			require.Len(t, get(t, s, "busy").Value, 10)
		})
	}
}

func TestUpdateThatHasBegunIsNotRefused(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		_, err := s.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
			s.fill()
			return []byte("v"), nil
		})
		require.NoError(t, err)
		require.ErrorIs(t, errorOf(s.Get(ctx, "k")), kvstore.ErrOverloaded)
	})
}

func TestScanHoldsNoPlaceBetweenPagesAndIsNotCutShort(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		const keys = 200
		for i := range keys {
			put(t, s, key(i), strings.Repeat("v", 32<<10))
		}
		seen := 0
		for _, err := range s.Scan(ctx, kvstore.Prefix("key/")) {
			require.NoError(t, err)
			if seen++; seen == 1 {
				s.fill()
			}
		}
		require.Equal(t, keys, seen)
		require.Zero(t, s.refused())
	})
}

func TestWatchHoldsNoPlaceAndIsNotRefused(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		put(t, s, "k", "1")
		release := s.fill()
		var values []string
		for e, err := range s.Watch(ctx, kvstore.Key("k")) {
			require.NoError(t, err)
			if e.Kind != kvstore.Stored {
				continue
			}
			if values = append(values, string(e.Value)); len(values) == 2 {
				break
			}
			release()
			put(t, s, "k", "2")
		}
		require.Equal(t, []string{"1", "2"}, values)
		require.Zero(t, s.refused())
	})
}

func TestLockIsRenewedAndReleasedAtTheLimit(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		held, err := lock.Acquire(ctx, s.Store, "lock", time.Second)
		require.NoError(t, err)
		release := s.fill()
		time.Sleep(5 * time.Second)
		require.NoError(t, held.Release(ctx))
		release()
		require.ErrorIs(t, errorOf(s.Get(ctx, "lock")), kvstore.ErrNotFound)
		require.Zero(t, s.refused())
	})
}

func TestStatusAndHealthAreNotRefused(t *testing.T) {
	withEachLimit(t, kvstore.Options{}, func(t *testing.T, s limitedStore) {
		s.fill()
		require.NoError(t, s.db.Health(ctx))
		require.NoError(t, errorOf(s.Store.(interface {
			Status(context.Context) (kvstore.Status, error)
		}).Status(ctx)))
	})
}

func TestOwnRefusalsSpareBreakerAndRetryBudget(t *testing.T) {
	inMemory(t, func(t *testing.T, net *transport.Network) {
		db := open(t, kvstore.Options{Listen: "node", Transport: net.Transport("node"), MaxCalls: 1})
		retries := func(ownRefusals int) uint64 {
			cl := dial(t, "node", &client.Options{Transport: net.Outside(fmt.Sprint("client", ownRefusals)), MaxCalls: 1})
			release := holdPlace(t, cl)
			for range ownRefusals {
				require.ErrorIs(t, errorOf(cl.Get(ctx, "k")), kvstore.ErrOverloaded)
			}
			require.Empty(t, cl.Metrics().Avoided)
			require.Zero(t, cl.Metrics().Calls)
			release()
			defer holdPlace(t, db)()
			for range 200 {
				require.ErrorIs(t, errorOf(cl.Get(ctx, "k")), kvstore.ErrOverloaded)
			}
			return cl.Metrics().Retries
		}
		withinBudget := retries(0)
		require.Positive(t, withinBudget)
		require.Less(t, withinBudget, uint64(200))
		require.Equal(t, withinBudget, retries(1000))
	})
}

func TestFullNodeStillWorksForOtherMembers(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) {
		o.MaxCalls = 1
		o.Conflicts = kvstore.KeepSiblings
	}
	kvtest.Run(t, 1, &kvtest.Options{Configure: configure}, func(c *kvtest.Cluster) {
		c.Settle()
		full := c.Node(0).DB()
		stuck := stuckContext{ctx, make(chan struct{})}
		var call sync.WaitGroup
		call.Go(func() { _, _ = full.Put(stuck, "held", nil) })
		defer call.Wait()
		defer close(stuck.released)
		time.Sleep(time.Millisecond)
		require.ErrorIs(t, errorOf(full.Get(ctx, "k")), kvstore.ErrOverloaded)
		// Causal Updates are forwarded to the key's first owner.
		for i := range 20 {
			require.NoError(t, errorOf(c.Node(1).DB().Update(ctx, key(i), setTo("v"), kvstore.All)))
			get(t, c.Node(2).DB(), key(i), kvstore.All)
		}
		require.Positive(t, full.Metrics().ServedForwards)
		require.EqualValues(t, 1, full.Metrics().RefusedCalls)
	})
}

func TestOnlySustainedRefusalsAreAProblem(t *testing.T) {
	inMemory(t, func(t *testing.T, net *transport.Network) {
		db := open(t, kvstore.Options{Listen: "node", Transport: net.Transport("node"), MaxCalls: 1})
		advice := func() string {
			s, err := db.Status(ctx)
			require.NoError(t, err)
			for _, p := range s.Problems {
				if p.Condition == "overloaded" {
					return p.Advice
				}
			}
			return ""
		}
		refuseFor := func(d time.Duration) {
			defer holdPlace(t, db)()
			for began := time.Now(); time.Since(began) < d; time.Sleep(time.Millisecond) {
				require.ErrorIs(t, errorOf(db.Get(ctx, "k")), kvstore.ErrOverloaded)
			}
		}
		refuseFor(3 * time.Second)
		time.Sleep(10 * time.Second)
		require.Empty(t, advice())
		refuseFor(20 * time.Second)
		require.Contains(t, advice(), "Options.MaxCalls is 1")
		time.Sleep(2 * time.Minute)
		require.Empty(t, advice())
	})
}

func TestNegativeMaxCallsIsInvalid(t *testing.T) {
	_, err := kvstore.Open("", &kvstore.Options{MaxCalls: -1})
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	require.ErrorContains(t, err, "Options.MaxCalls is -1")
	_, err = client.Dial(ctx, []string{"127.0.0.1:1"}, &client.Options{MaxCalls: -1})
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	require.ErrorContains(t, err, "Options.MaxCalls is -1")
}

func TestGetManyOfSeveralRepliesIsNotCutShort(t *testing.T) {
	o := sim.LimitCalls(8)
	o.Nodes = 1
	o.MinDelay = 10 * time.Millisecond
	o.MaxDelay = 11 * time.Millisecond
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		cl := c.Client(nil)
		var keys []string
		for i := range 40 {
			keys = append(keys, key(i))
			put(t, c.Node(0).DB(), key(i), strings.Repeat("v", 256<<10))
		}
		// The first request has been answered by then, and the second has not arrived.
		time.AfterFunc(20*time.Millisecond, func() { sim.FillCallLimit(c.Node(0).DB()) })
		require.NoError(t, errorOf(cl.GetMany(ctx, keys)))
		require.ErrorIs(t, errorOf(cl.GetMany(ctx, keys)), kvstore.ErrOverloaded)
	})
}
