//go:build system || invariants

package integration_test

import (
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

const sessionGroup kvstore.Group = "sessions"

func requireEmptyScan(t *testing.T, items iter.Seq2[kvstore.Item, error]) {
	t.Helper()
	for it, err := range items {
		require.NoError(t, err)
		require.Fail(t, "the scan has listed "+it.Name())
	}
}

// emptyScans holds the ways to scan through node 0. Each fails the test if it finds a key.
var emptyScans = map[string]func(t *testing.T, c *kvtest.Cluster){
	"Scan":     func(t *testing.T, c *kvtest.Cluster) { requireEmptyScan(t, db(c, 0).Scan(ctx)) },
	"KeysOnly": func(t *testing.T, c *kvtest.Cluster) { requireEmptyScan(t, db(c, 0).Scan(ctx, kvstore.KeysOnly)) },
	"Group":    func(t *testing.T, c *kvtest.Cluster) { requireEmptyScan(t, db(c, 0).Scan(ctx, sessionGroup)) },
	"DeleteAll": func(t *testing.T, c *kvtest.Cluster) {
		require.NoError(t, sessionGroup.DeleteAll(ctx, db(c, 0)))
	},
	"Pages": func(t *testing.T, c *kvtest.Cluster) {
		for page, err := range db(c, 0).Pages(ctx, 0) {
			require.NoError(t, err)
			require.Empty(t, page.Items)
		}
	},
	"client": func(t *testing.T, c *kvtest.Cluster) {
		c.CutClients(1)
		c.CutClients(2)
		requireEmptyScan(t, c.Client(nil, 0).Scan(ctx, sessionGroup))
	},
}

func TestSimKeyThatAScanLeftOutStaysExpired(t *testing.T) {
	for name, scan := range emptyScans {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				c.Skew(0, 400*time.Millisecond)
				expiry := time.Now().Add(20 * time.Second)
				expires := kvstore.ExpiresAt(expiry)
				put(t, db(c, 1), sessionGroup.Key("plain"), "value", expires)
				put(t, db(c, 1), sessionGroup.Key("strong"), "value", expires, kvstore.IfAbsent)
				put(t, db(c, 1), sessionGroup.Key("causal"), "value", expires, replacesNothing)
				require.NoError(t, db(c, 1).Counter(sessionGroup.Key("counter")).Add(ctx, 1, expires))
				time.Sleep(time.Until(expiry) - 390*time.Millisecond)
				before, err := probe.HashLocalRecords(db(c, 0))
				require.NoError(t, err)

				scan(t, c)
				for _, name := range []string{"plain", "strong", "causal", "counter"} {
					absent(t, db(c, 2), sessionGroup.Key(name))
				}
				require.True(t, time.Now().Before(expiry), "the test must end before the other clocks reach the expiry")
				after, err := probe.HashLocalRecords(db(c, 0))
				require.NoError(t, err)
				require.Equal(t, before, after, "a confirmation writes nothing")
			})
		})
	}
}

// An Update finds the value alive and renews it. The value expires before the write is sent.
func TestSimUpdateRenewsNoKeyThatAScanLeftOut(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
				expiry := time.Now().Add(2 * time.Second)
				put(t, db(c, 0), "key", "old", kvstore.ExpiresAt(expiry))
				time.Sleep(time.Until(expiry) - 20*time.Millisecond)
				renew := func() {
					_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
						time.Sleep(time.Until(expiry) + 20*time.Millisecond)
						return it.Value, nil
					}, anHour)
					assert.NoError(t, err)
				}
				var seen kvstore.Item
				meanwhile(renew, 21*time.Millisecond, func() { seen = readsOfKey["Scan"](t, db(c, 1)) })
				later := readsOfKey["Get"](t, db(c, 1))
				require.Equal(t, string(later.Value), string(seen.Value))
			})
		})
	}
}
