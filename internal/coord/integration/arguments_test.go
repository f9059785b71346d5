//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// overwritten is the text that replaces each byte of the arguments.
const overwritten = "#"

// A requestBuffer hands out arguments that point into reused memory, as some HTTP servers do.
type requestBuffer struct {
	memory [256]byte
	used   int
}

func (b *requestBuffer) bytes(s string) []byte {
	start := b.used
	b.used += copy(b.memory[start:], s)
	return b.memory[start:b.used:b.used]
}

func (b *requestBuffer) text(s string) string { return unsafe.String(&b.bytes(s)[0], len(s)) }

func (b *requestBuffer) overwrite() {
	for i := range b.memory {
		b.memory[i] = overwritten[0]
	}
	b.used = 0
}

func errorOf[T any](_ T, err error) error { return err }

// callsWithArguments lists keys and the calls that are made on them. The key that the call gets points into b.
var callsWithArguments = []struct {
	key  string
	call func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error
}{
	{"put and get", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		return errors.Join(errorOf(kv.Put(ctx, key, b.bytes("value"))), errorOf(kv.Get(ctx, key)))
	}},
	{"strong put and get", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		_, err := kv.Put(ctx, key, b.bytes("value"), kvstore.Strong)
		return errors.Join(err, errorOf(kv.Get(ctx, key, kvstore.Strong)))
	}},
	{"causal put", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		return errorOf(kv.Put(ctx, key, b.bytes("value"), replacesNothing))
	}},
	{"condition, touch and delete", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		_, err := kv.Put(ctx, key, b.bytes("value"), kvstore.IfAbsent)
		return errors.Join(err, kv.Touch(ctx, key, time.Hour), kv.Delete(ctx, key))
	}},
	{"update", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		value := b.bytes("value")
		return errorOf(kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, nil }))
	}},
	{"causal update", func(ctx context.Context, kv kvstore.Store, _ *requestBuffer, key string) error {
		return errorOf(kv.Update(ctx, key, increment, kvstore.One))
	}},
	{"counter", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		return kv.Counter(key).Add(ctx, 1, kvstore.RequestID(b.text("request")))
	}},
	{"set", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		return kv.Set(key).Add(ctx, b.text("element"))
	}},
	{"map", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		return kv.Map(key).Put(ctx, b.text("field"), b.bytes("value"))
	}},
	{"batch", func(ctx context.Context, kv kvstore.Store, b *requestBuffer, key string) error {
		var batch kvstore.Batch
		batch.Put(key, b.bytes("value"))
		batch.Put(b.text("second"), b.bytes("value"))
		return errors.Join(kv.Apply(ctx, &batch), errorOf(kv.GetMany(ctx, []string{key, b.text("second")})))
	}},
}

// throughNodeAndClient runs test in one cluster with a node, and in another with a client.
func throughNodeAndClient(t *testing.T, name string, test func(*testing.T, *kvtest.Cluster, kvstore.Store)) {
	t.Run(name+", node", func(t *testing.T) {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) { test(t, c, db(c, 0)) })
	})
	t.Run(name+", client", func(t *testing.T) {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) { test(t, c, c.Client(nil)) })
	})
}

func TestSimCallsKeepNoArguments(t *testing.T) {
	const callers = 6
	for _, scene := range []struct {
		name      string
		fault     func(*kvtest.Cluster)
		isHealthy bool
		// patience is multiplied by a small number that differs from call to call.
		patience time.Duration
		cancels  bool
	}{
		{name: "contention", fault: func(*kvtest.Cluster) {}, isHealthy: true, patience: time.Minute},
		{name: "timeouts", fault: func(*kvtest.Cluster) {}, patience: time.Millisecond},
		{name: "cancellations", fault: func(*kvtest.Cluster) {}, patience: time.Millisecond, cancels: true},
		{name: "a slow disk", fault: func(c *kvtest.Cluster) { c.SlowDisk(0, 30*time.Millisecond) }, patience: 10 * time.Millisecond},
		{name: "a silent replica", fault: func(c *kvtest.Cluster) { c.Partition([]int{2}) }, patience: 20 * time.Millisecond},
		{name: "a stopped replica", fault: func(c *kvtest.Cluster) { c.Stop(2) }, patience: 20 * time.Millisecond},
	} {
		throughNodeAndClient(t, scene.name, func(t *testing.T, c *kvtest.Cluster, kv kvstore.Store) {
			warmUpBallots(t, c)
			scene.fault(c)
			// The batch comes first, while the silent replica still counts as up and its answer is awaited.
			for _, row := range slices.Backward(callsWithArguments) {
				together(callers, func(caller int) {
					var b requestBuffer
					for round := range 3 {
						request, cancel := newRequestContext(scene.patience*time.Duration(1+caller+4*round), scene.cancels)
						err := row.call(request, kv, &b, b.text(row.key))
						cancel()
						b.overwrite()
						assert.NotContains(t, fmt.Sprint(err), overwritten, row.key)
						if scene.isHealthy {
							assert.NotErrorIs(t, err, kvstore.ErrTimeout, row.key)
						}
						time.Sleep(time.Duration(1+caller) * 300 * time.Microsecond)
					}
				})
				requireNoOverwrittenPromises(t, c)
			}
			time.Sleep(10 * time.Second) // The requests to the silent replica time out, and become hints.
			c.Heal()
			c.SlowDisk(0, 0)
			if !c.Node(2).Runs() {
				c.Restart(2)
			}
			c.Settle()
			sim.AwaitHintsDelivered(c, time.Minute)
			for it, err := range kv.Scan(ctx, kvstore.All) {
				require.NoError(t, err)
				require.NotContains(t, it.Key, overwritten)
				// An encoded set or map may contain a single such byte.
				require.NotContains(t, string(it.Value), overwritten+overwritten+overwritten, it.Key)
			}
		})
	}
}

func newRequestContext(d time.Duration, byCancellation bool) (context.Context, context.CancelFunc) {
	if !byCancellation {
		return context.WithTimeout(ctx, d)
	}
	request, cancel := context.WithCancel(ctx)
	time.AfterFunc(d, cancel)
	return request, cancel
}

func requireNoOverwrittenPromises(t *testing.T, c *kvtest.Cluster) {
	t.Helper()
	for _, p := range slices.Concat(probe.Store(db(c, 0)).Ballots.Promises()) {
		require.NotContains(t, p.Key, overwritten)
	}
}

func TestSimResultsKeepNoArguments(t *testing.T) {
	// Each test starts with the keys "key" and "other".
	for name, test := range map[string]func(*testing.T, kvstore.Store, *requestBuffer){
		"batch": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			var batch kvstore.Batch
			batch.Put(b.text("key"), b.bytes("2"))
			batch.Delete(b.text("other"))
			b.overwrite()
			require.NoError(t, kv.Apply(ctx, &batch))
			get(t, kv, "key", "2")
			absent(t, kv, "other")
		},
		"update": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
				it, err := kv.Update(ctx, "key", func(kvstore.Item) ([]byte, error) { return b.bytes("2"), nil }, level)
				b.overwrite()
				require.NoError(t, err)
				require.Equal(t, "2", string(it.Value))
			}
		},
		"session": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			inSession := kvstore.WithSession(ctx)
			require.NoError(t, kv.Delete(inSession, b.text("key")))
			b.overwrite()
			require.True(t, session.HasSeenWriteOfKey(inSession, "key"))
		},
		"scan": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			items := kv.Scan(ctx, kvstore.Prefix(b.text("k")))
			b.overwrite()
			var keys []string
			for it, err := range items {
				require.NoError(t, err)
				keys = append(keys, it.Key)
			}
			require.Equal(t, []string{"key"}, keys)
		},
		"watch": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			events := kv.Watch(ctx, kvstore.Key(b.text("key")))
			b.overwrite()
			for e, err := range events {
				require.NoError(t, err)
				require.Equal(t, "key", e.Key)
				break
			}
		},
		"lock": func(t *testing.T, kv kvstore.Store, b *requestBuffer) {
			const ttl = time.Second
			l, err := lock.AcquireWithNote(ctx, kv, b.text("job"), ttl, b.bytes("note"))
			b.overwrite()
			require.NoError(t, err)
			time.Sleep(2 * ttl)
			note, _, err := lock.Holder(ctx, kv, "job")
			assert.NoError(t, err)
			assert.Equal(t, "note", string(note))
			require.NoError(t, l.Release(ctx))
		},
	} {
		throughNodeAndClient(t, name, func(t *testing.T, c *kvtest.Cluster, kv kvstore.Store) {
			put(t, kv, "key", "1", kvstore.All)
			put(t, kv, "other", "1", kvstore.All)
			test(t, kv, new(requestBuffer))
		})
	}
}
