package kvtest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// TestCheckJudgesEveryWayIn: each call is recorded once, and a loss is found though the value has a TTL.
func TestCheckJudgesEveryWayIn(t *testing.T) {
	for name, way := range map[string]func(*kvtest.Cluster) kvstore.KV{
		"node":            func(c *kvtest.Cluster) kvstore.KV { return c.Node(0) },
		"client":          func(c *kvtest.Cluster) kvstore.KV { return c.Client(nil) },
		"recorded DB":     func(c *kvtest.Cluster) kvstore.KV { return c.Record(c.Node(0).DB()) },
		"recorded node":   func(c *kvtest.Cluster) kvstore.KV { return c.Record(c.Node(0)) },
		"recorded client": func(c *kvtest.Cluster) kvstore.KV { return c.Record(c.Client(nil)) },
	} {
		kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
			c.Ready()
			kv, short := way(c), kvstore.TTL(time.Second)
			var b kvstore.Batch
			b.Put("batch", []byte("b"), short)
			_, lasting := kv.Put(ctx, "lasting", []byte("l"), kvstore.TTL(time.Hour))
			_, put := kv.Put(ctx, "batch", []byte("p"))
			_, update := kv.Update(ctx, "update", func(kvstore.Item) ([]byte, error) { return []byte("u"), nil }, short)
			_, get := kv.Get(ctx, "update")
			_, many := kv.GetMany(ctx, []string{"update"})
			require.NoError(c.T, errors.Join(lasting, put, update, get, many, kv.Apply(ctx, &b), kv.Delete(ctx, "none")))
			require.Len(c.T, c.History(), 7, name)
			time.Sleep(2 * time.Second)
			require.Empty(c.T, c.Violations(), name)

			require.NoError(c.T, c.Node(1).DB().Delete(ctx, "lasting"))
			violations := c.Violations()
			require.NotEmpty(c.T, violations, name)
			require.Equal(c.T, "lasting", violations[0].Op.Key)
		})
	}
}

func TestCheckKnowsThatCountersExpire(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		cl := c.Client(nil)
		for key, ttl := range map[string]time.Duration{"short": time.Second, "long": time.Hour} {
			require.NoError(c.T, cl.Counter(key).Add(ctx, 1))
			_, err := cl.Update(ctx, key, func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(ttl))
			require.NoError(c.T, errors.Join(err, c.Node(1).Counter(key).Add(ctx, 1)))
			n, err := cl.Counter(key).Value(ctx)
			require.NoError(c.T, err)
			require.EqualValues(c.T, 2, n)
		}
		time.Sleep(2 * time.Second)
		require.Empty(c.T, c.Violations())
		require.NoError(c.T, c.Node(0).DB().Delete(ctx, "long"))
		require.Len(c.T, c.Violations(), 1)
	})
}

// TestExpiryInStorms: values expire and are forgotten while clocks are wrong and nodes crash.
func TestExpiryInStorms(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		conflicts := []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings}[seed%2]
		o := kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts = conflicts }}
		kvtest.Run(t, seed, &o, func(c *kvtest.Cluster) {
			c.Ready()
			var callers sync.WaitGroup
			for i, kv := range []kvstore.KV{c.Node(0), c.Node(1), c.Client(nil)} {
				callers.Go(func() { expiringCalls(kv, i, rand.New(rand.NewPCG(seed, uint64(i)))) })
			}
			c.Storm(15 * time.Second)
			callers.Wait()
			c.Check()
			time.Sleep(40 * time.Second)
			c.Check()
		})
	})
}

// expiringCalls has keys of its own, and some that it shares.
func expiringCalls(kv kvstore.KV, caller int, draw *rand.Rand) {
	ctx := kvtest.WithClient(ctx, caller)
	for i := range 60 {
		key := fmt.Sprint([]int{caller, -1}[draw.IntN(2)], "/", draw.IntN(3))
		value := fmt.Append(nil, caller, "/", i)
		ttl := []kvstore.PutOption{nil, kvstore.TTL(300 * time.Millisecond), kvstore.TTL(3 * time.Second)}[draw.IntN(3)]
		switch draw.IntN(5) {
		case 0, 1:
			_, _ = kv.Put(ctx, key, value, ttl)
		case 2:
			_, _ = kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, nil }, ttl)
		default:
			_, _ = kv.Get(ctx, key)
		}
		time.Sleep(time.Duration(draw.IntN(500)) * time.Millisecond)
	}
}
