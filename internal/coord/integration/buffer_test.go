//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// elementsOf gives enough elements for a set whose memory is borrowed, and that no other key has.
func elementsOf(key string) (elements []string) {
	for i := range 100 {
		elements = append(elements, fmt.Sprintf("%s/%050d", key, i))
	}
	return elements
}

// TestSimLargeChangesKeepTheirValues: the changes of several keys hand their memory on, while the records for
// an owner that is cut off wait to become hints.
func TestSimLargeChangesKeepTheirValues(t *testing.T) {
	const keys = 6
	sim.DisableRule(t, defences.ExchangeAtACut) // It would make up for a hint that is spoilt.
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Cut(0, 2)
		together(2*keys, func(i int) {
			key := fmt.Sprint("set", i/2)
			for some := range slices.Chunk(elementsOf(key)[i%2*50:][:50], 10) {
				assert.NoError(t, db(c, 0).Set(key).Update(ctx, some, nil))
			}
		})
		for db(c, 0).Metrics().PendingHints < keys && c.Now() < time.Minute { // The requests to that owner have to end first.
			time.Sleep(100 * time.Millisecond)
		}
		c.Heal()
		c.Settle()
		sim.AwaitHintsDelivered(c, time.Minute)
		for i := range 3 * keys {
			key := fmt.Sprint("set", i/3)
			elements, err := db(c, i).Set(key).Elements(ctx, kvstore.One)
			require.NoError(t, err)
			require.Equal(t, elementsOf(key), elements)
		}
	})
}

// TestSimReadersOwnTheirCausalValues: a caller may overwrite what it was given.
func TestSimReadersOwnTheirCausalValues(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		node, elements := db(c, 0), elementsOf("set")
		spoil := func(it kvstore.Item) {
			assert.Contains(t, string(it.Value), elements[0])
			clear(it.Value)
		}
		together(4, func(i int) {
			if i == 0 {
				time.Sleep(time.Second) // The watches have begun by then.
				assert.NoError(t, node.Set("set").Update(ctx, elements, nil, kvstore.All))
				return
			}
			for e := range node.Watch(ctx, kvstore.Key("set")) {
				if e.Kind == kvstore.Stored {
					spoil(e.Item)
					return
				}
			}
		})
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.All, kvstore.Strong, kvstore.One} {
			it, err := node.Get(ctx, "set", level)
			require.NoError(t, err)
			spoil(it)
			both, err := node.GetMany(ctx, []string{"set", "set"}, level)
			require.NoError(t, err)
			spoil(both[0])
			spoil(both[1])
		}
	})
}
