//go:build system || invariants

package nodetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// callsOfEachKind returns a call for each path on which a node counts failures.
func callsOfEachKind(s kvstore.Store) map[string]func(context.Context) error {
	errorOf := func(_ any, err error) error { return err }
	value := []byte("v")
	return map[string]func(context.Context) error{
		"get":        func(ctx context.Context) error { return errorOf(s.Get(ctx, "a")) },
		"strong get": func(ctx context.Context) error { return errorOf(s.Get(ctx, "b", kvstore.Strong)) },
		"get many":   func(ctx context.Context) error { return errorOf(s.GetMany(ctx, []string{"a", "b"})) },
		"put":        func(ctx context.Context) error { return errorOf(s.Put(ctx, "c", value)) },
		"strong put": func(ctx context.Context) error { return errorOf(s.Put(ctx, "d", value, kvstore.Strong)) },
		"delete":     func(ctx context.Context) error { return s.Delete(ctx, "e") },
		"touch":      func(ctx context.Context) error { return s.Touch(ctx, "f", time.Hour) },
		"counter":    func(ctx context.Context) error { return s.Counter("g").Add(ctx, 1) },
		"set":        func(ctx context.Context) error { return s.Set("h").Add(ctx, "x") },
		"update": func(ctx context.Context) error {
			return errorOf(s.Update(ctx, "i", func(kvstore.Item) ([]byte, error) { return value, nil }))
		},
		"apply": func(ctx context.Context) error {
			var b kvstore.Batch
			for _, key := range []string{"j", "j", "k"} {
				b.Put(key, value)
			}
			return s.Apply(ctx, &b)
		},
	}
}

func failuresOfAllNodes(c *kvtest.Cluster) (n uint64) {
	for _, node := range c.Running() {
		m := node.DB().Metrics()
		n += m.FailedGets + m.FailedWrites
	}
	return n
}

// withDistantNodes runs a scenario for embedded calls and for a client, on a cluster whose calls take at least 20 ms.
func withDistantNodes(t *testing.T, scenario func(c *kvtest.Cluster, s kvstore.Store)) {
	for _, way := range []string{"embedded", "client"} {
		t.Run(way, func(t *testing.T) {
			o := &kvtest.Options{Distance: func(_, _ int) time.Duration { return 10 * time.Millisecond }}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				c.Settle()
				if way == "client" {
					scenario(c, c.Client(nil))
				} else {
					scenario(c, c.Node(0).DB())
				}
			})
		})
	}
}

func TestSimCallerThatGivesUpIsNoFailure(t *testing.T) {
	withDistantNodes(t, func(c *kvtest.Cluster, s kvstore.Store) {
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		expired, cancel := context.WithTimeout(ctx, -time.Second)
		defer cancel()
		for name, call := range callsOfEachKind(s) {
			assert.ErrorIs(c.T, call(canceled), context.Canceled, name)
			assert.ErrorIs(c.T, call(expired), context.DeadlineExceeded, name)
			impatient, cancel := context.WithCancel(ctx)
			time.AfterFunc(10*time.Millisecond, cancel)
			assert.ErrorIs(c.T, call(impatient), context.Canceled, name)
			time.Sleep(time.Second)
			require.Zero(c.T, failuresOfAllNodes(c), name)
		}
	})
}

func TestSimCallThatRunsOutOfTimeIsAFailure(t *testing.T) {
	withDistantNodes(t, func(c *kvtest.Cluster, s kvstore.Store) {
		for name, call := range callsOfEachKind(s) {
			before := failuresOfAllNodes(c)
			c.Partition([]int{0}, []int{1}, []int{2})
			limited, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
			assert.Error(c.T, call(limited), name)
			cancel()
			time.Sleep(time.Second)
			assert.Greater(c.T, failuresOfAllNodes(c), before, name)
			c.Heal()
			c.Settle()
		}
	})
}
