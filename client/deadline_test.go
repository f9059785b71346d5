package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Only the node knows that a mutation was not applied, so its error must arrive before the client gives up.
func TestMutationWithShortTimeoutLearnsItsOutcome(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		// The timeouts end at different points between the node's periodic deadline checks.
		for i := range 8 {
			counter := cl.Counter(key(i))
			require.NoError(t, counter.Add(ctx, 1))
			for _, other := range owners(cl.Ring(), key(i))[1:] {
				c.Freeze(int(other), 200*time.Millisecond)
			}
			short, cancel := context.WithTimeout(ctx, time.Duration(150+3*i)*time.Millisecond)
			err := counter.Add(short, 1)
			cancel()
			require.ErrorIs(t, err, kvstore.ErrTimeout)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
			time.Sleep(5 * time.Second)
		}
	})
}

func TestConditionalPutWithShortTimeoutLearnsItsOutcome(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		for i := range 8 {
			version, err := cl.Put(ctx, key(i), nil, kvstore.IfAbsent)
			require.NoError(t, err)
			for _, other := range owners(cl.Ring(), key(i))[1:] {
				c.Freeze(int(other), 200*time.Millisecond)
			}
			short, cancel := context.WithTimeout(ctx, time.Duration(150+3*i)*time.Millisecond)
			_, err = cl.Put(short, key(i), nil, kvstore.IfUnchanged(version))
			cancel()
			require.ErrorIs(t, err, kvstore.ErrTimeout)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
			time.Sleep(5 * time.Second)
		}
	})
}

func TestWriteThatReadsFirstLearnsItsOutcome(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, w := range map[string]struct {
		configure func(int, *kvstore.Options)
		write     func(context.Context, kvstore.KV, string) error
	}{
		"a put at the default level Strong": {
			configure: func(_ int, o *kvstore.Options) { o.Write = kvstore.Strong },
			write:     func(ctx context.Context, kv kvstore.KV, key string) error { return errOf(kv.Put(ctx, key, nil)) },
		},
		"a put that keeps the TTL": {
			write: func(ctx context.Context, kv kvstore.KV, key string) error {
				return errOf(kv.Put(ctx, key, nil, kvstore.KeepTTL))
			},
		},
		"a delete of siblings": {
			configure: func(_ int, o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings },
			write:     func(ctx context.Context, kv kvstore.KV, key string) error { return kv.Delete(ctx, key) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Configure: w.configure}, func(t *testing.T, c *kvtest.Cluster) {
				cl := c.Client(nil)
				for i := range 8 {
					put(t, cl, key(i), "v")
					for _, other := range owners(cl.Ring(), key(i))[1:] {
						c.Freeze(int(other), 200*time.Millisecond)
					}
					short, cancel := context.WithTimeout(ctx, time.Duration(150+3*i)*time.Millisecond)
					err := w.write(short, cl, key(i))
					cancel()
					requireFailure(t, err, kvstore.ErrTimeout, kvstore.NotApplied)
					time.Sleep(5 * time.Second)
				}
			})
		})
	}
}

// A plain put that has been sent has an unknown outcome, so its node gains nothing by giving up before the client.
func TestPlainPutCanSucceedJustBeforeItsDeadline(t *testing.T) {
	const puts, left = 8, 4 * time.Millisecond
	quick := &kvtest.Options{MaxDelay: 300 * time.Microsecond, MaxSync: 300 * time.Microsecond}
	sim.RunWhenReady(t, quick, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		succeeded := 0
		for i := range puts {
			// The timeouts end at different points between the node's periodic deadline checks.
			timeout := time.Duration(150+3*i) * time.Millisecond
			for _, other := range owners(cl.Ring(), key(i))[1:] {
				c.Freeze(int(other), timeout-left)
			}
			short, cancel := context.WithTimeout(ctx, timeout)
			if _, err := cl.Put(short, key(i), nil); err == nil {
				succeeded++
			}
			cancel()
			time.Sleep(5 * time.Second)
		}
		require.Greater(t, succeeded, puts/2)
	})
}

func TestTimeoutAtACutOffNodeIsRetriedElsewhere(t *testing.T) {
	for name, write := range map[string]func(context.Context, kvstore.Store) error{
		"a conditional put": func(ctx context.Context, kv kvstore.Store) error {
			return errOf(kv.Put(ctx, "k", nil, kvstore.IfAbsent))
		},
		"an addition": func(ctx context.Context, kv kvstore.Store) error { return kv.Counter("k").Add(ctx, 1) },
		"an Update": func(ctx context.Context, kv kvstore.Store) error {
			return errOf(kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return nil, nil }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			quick := &kvtest.Options{MaxDelay: 300 * time.Microsecond, MaxSync: 300 * time.Microsecond}
			sim.RunWhenReady(t, quick, func(t *testing.T, c *kvtest.Cluster) {
				cl := c.Client(nil)
				require.NoError(t, cl.Delete(ctx, "k", kvstore.Strong))
				time.Sleep(5 * time.Second)
				c.Partition([]int{int(owners(cl.Ring(), "k")[0])})
				defer c.Heal()
				short, cancel := context.WithTimeout(ctx, 800*time.Millisecond)
				defer cancel()
				require.NoError(t, write(short, cl))
				require.EqualValues(t, 1, cl.Metrics().Retries)
			})
		})
	}
}

func TestLateRetryNeedsNoRightToRead(t *testing.T) {
	o := &kvtest.Options{MaxDelay: 300 * time.Microsecond, MaxSync: 300 * time.Microsecond}
	o.Configure = func(_ int, o *kvstore.Options) {
		o.Grants = []kvstore.Grant{{Name: "writer", Tokens: []string{"writer-token"}, Write: []string{"k"}}}
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(&client.Options{Token: "writer-token"})
		require.NoError(t, cl.Delete(ctx, "k", kvstore.Strong))
		time.Sleep(5 * time.Second)
		c.Partition([]int{int(owners(cl.Ring(), "k")[0])})
		defer c.Heal()
		short, cancel := context.WithTimeout(ctx, 800*time.Millisecond)
		defer cancel()
		require.NoError(t, cl.Counter("k").Add(short, 1))
		require.EqualValues(t, 1, cl.Metrics().Retries)
		for _, n := range c.Nodes() {
			require.Zero(t, n.DB().Metrics().Denied)
		}
	})
}

func TestHopelessRetryKeepsTheOutcomeKnown(t *testing.T) {
	for _, othersHang := range []bool{false, true} {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			cl := c.Client(nil)
			require.NoError(t, cl.Delete(ctx, "k", kvstore.Strong))
			c.Partition([]int{0}, []int{1}, []int{2})
			defer c.Heal()
			if othersHang {
				for _, other := range owners(cl.Ring(), "k")[1:] {
					c.Freeze(int(other), time.Second)
				}
			}
			short, cancel := context.WithTimeout(ctx, 800*time.Millisecond)
			defer cancel()
			_, err := cl.Put(short, "k", nil, kvstore.IfAbsent)
			requireFailure(t, err, kvstore.ErrTimeout, kvstore.NotApplied)
		})
	}
}
