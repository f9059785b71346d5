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

type toucherKV interface {
	kvstore.KV
	kvstore.Toucher
}

// TestCheckKnowsConditionsAndRenewals: what they do is no violation, and what is done behind the
// history's back to make a condition hold, or to end a renewed value, is one.
func TestCheckKnowsConditionsAndRenewals(t *testing.T) {
	for name, way := range map[string]func(*kvtest.Cluster) toucherKV{
		"node":        func(c *kvtest.Cluster) toucherKV { return c.Node(0) },
		"client":      func(c *kvtest.Cluster) toucherKV { return c.Client(nil) },
		"recorded DB": func(c *kvtest.Cluster) toucherKV { return c.Record(c.Node(0).DB()).(toucherKV) },
	} {
		kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
			c.Ready()
			kv, unseen := way(c), c.Node(1).DB()
			put := func(key, value string, opts ...kvstore.PutOption) kvstore.Version {
				v, err := kv.Put(ctx, key, []byte(value), opts...)
				require.NoError(c.T, err)
				time.Sleep(time.Millisecond) // calls that touch count as concurrent
				return v
			}
			put("lock", "first", kvstore.IfAbsent)
			_, err := kv.Put(ctx, "lock", []byte("second"), kvstore.IfAbsent)
			require.ErrorIs(c.T, err, kvstore.ErrConflict)
			put("renewed", "r", kvstore.TTL(time.Second))
			require.NoError(c.T, kv.Touch(ctx, "renewed", time.Hour))
			put("shortened", "s")
			require.NoError(c.T, kv.Touch(ctx, "shortened", time.Second))
			put("kept", "new", kvstore.KeepTTL, kvstore.IfUnchanged(put("kept", "old", kvstore.TTL(time.Second))))
			put("deleted", "d")
			_, err = kv.Update(ctx, "deleted", func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey })
			require.NoError(c.T, err)
			require.Len(c.T, c.History(), 11, name)
			time.Sleep(2 * time.Second)
			_, err = kv.Get(ctx, "kept", kvstore.Strong)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			require.Empty(c.T, c.Violations(), name)

			_, err = unseen.Put(ctx, "deleted", []byte("d"))
			require.NoError(c.T, errors.Join(err, unseen.Delete(ctx, "lock"), unseen.Delete(ctx, "renewed"), kv.Touch(ctx, "deleted", time.Hour)))
			put("lock", "third", kvstore.IfAbsent)
			var broken []string
			for _, v := range c.Violations() {
				broken = append(broken, v.Rule+" "+v.Op.Key)
			}
			require.Subset(c.T, broken, []string{"K10 lock", "K10 deleted", "K1 renewed"}, name)
		})
	}
}

// TestConditionsInStorms: Check has nothing against strong calls among all others.
func TestConditionsInStorms(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		conflicts := []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings}[seed%2]
		o := kvtest.Options{Loss: 0.01, Configure: func(_ int, o *kvstore.Options) { o.Conflicts = conflicts }}
		kvtest.Run(t, seed, &o, func(c *kvtest.Cluster) {
			c.Ready()
			var callers sync.WaitGroup
			for i, kv := range []toucherKV{c.Node(0), c.Node(1), c.Client(nil)} {
				callers.Go(func() { conditionalCalls(kv, i, rand.New(rand.NewPCG(seed, uint64(i)))) })
			}
			c.Storm(5 * time.Second)
			callers.Wait()
			c.Check()
		})
	})
}

func conditionalCalls(kv toucherKV, caller int, draw *rand.Rand) {
	ctx, read := kvtest.WithClient(ctx, caller), map[string]kvstore.Item{}
	for i := range 150 {
		key, value := fmt.Sprint(draw.IntN(3)), fmt.Append(nil, caller, "/", i)
		ttl := []kvstore.PutOption{nil, kvstore.TTL(100 * time.Millisecond), kvstore.KeepTTL}[draw.IntN(3)]
		switch draw.IntN(9) {
		case 0:
			_, _ = kv.Put(ctx, key, value, kvstore.IfAbsent, ttl)
		case 1:
			_, _ = kv.Put(ctx, key, value, kvstore.IfUnchanged(read[key].Version), ttl)
		case 2:
			_ = kv.Delete(ctx, key, kvstore.IfUnchanged(read[key].Version))
		case 3:
			_ = kv.Touch(ctx, key, time.Duration(50+draw.IntN(2000))*time.Millisecond)
		case 4:
			_, _ = kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, []error{nil, kvstore.DeleteKey}[i%2] }, ttl)
		case 5:
			_, _ = kv.Put(ctx, key, value)
		default:
			read[key], _ = kv.Get(ctx, key, []kvstore.Consistency{kvstore.Quorum, kvstore.Strong}[i%2])
		}
		time.Sleep(time.Duration(draw.IntN(30000)) * time.Microsecond)
	}
}
