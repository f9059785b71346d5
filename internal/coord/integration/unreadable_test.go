//go:build system || invariants

package integration_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimWriteActsOnceBesideUnreadableTables lets a write reach two owners that have just flushed newer writes of other
// keys, and cannot read that table. They must not report that the write was never visible, or it would be repeated.
func TestSimWriteActsOnceBesideUnreadableTables(t *testing.T) {
	const distance = 100 * time.Millisecond
	tooLargeToCache := strings.Repeat(".", 100<<10)
	appendText := func(text string) func(kvstore.Item) ([]byte, error) {
		return func(it kvstore.Item) ([]byte, error) { return append(it.Value, text...), nil }
	}
	writes := map[string]struct {
		write   func(*kvstore.DB) error
		arrives time.Duration // when the record reaches the other owners
		replace func(*kvstore.DB) error
		want    string
	}{
		"update": {
			write: func(node *kvstore.DB) error {
				_, err := node.Update(ctx, "key", appendText("first"))
				return err
			},
			arrives: 3 * distance,
			replace: func(node *kvstore.DB) error {
				_, err := node.Put(ctx, "key", []byte("second"))
				return err
			},
			want: "second",
		},
		"put": {
			write: func(node *kvstore.DB) error {
				_, err := node.Put(ctx, "key", []byte("first"))
				return err
			},
			arrives: distance,
			replace: func(node *kvstore.DB) error {
				_, err := node.Update(ctx, "key", appendText(", second"))
				return err
			},
			want: "first, second",
		},
	}
	policies := map[string]kvstore.SyncPolicy{"synced": kvstore.SyncAlways, "async": kvstore.SyncEvery(time.Second)}
	for writeName, scene := range writes {
		for policyName, sync := range policies {
			t.Run(writeName+"/"+policyName, func(t *testing.T) {
				o := regions(distance)
				o.Configure = func(_ int, o *kvstore.Options) {
					o.Sync = sync
					o.MaxRequest = 10 * time.Second
				}
				sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
					read := func() string {
						it, err := db(c, 0).Get(ctx, "key")
						require.NoError(t, err)
						return strings.TrimLeft(string(it.Value), ".")
					}
					put(t, db(c, 2), "key", tooLargeToCache, kvstore.All)
					time.Sleep(2 * time.Second)

					arrival := time.Now().Add(scene.arrives)
					written := make(chan error, 1)
					go func() { written <- scene.write(db(c, 2)) }()
					time.Sleep(scene.arrives - distance*9/10)
					together(2, func(i int) {
						flushNewerKeys(t, c, i)
						c.FailDisk(i, kvtest.DiskUnreadable)
						time.Sleep(time.Until(arrival.Add(distance / 2)))
						c.FailDisk(i, kvtest.DiskHealthy)
					})

					// Before the coordinator gets the answers, a reader sees its write, and another write replaces it.
					c.Freeze(2, 20*distance)
					require.Equal(t, "first", read())
					require.NoError(t, scene.replace(db(c, 0)))
					require.NotEqual(t, kvstore.NotApplied, kvstore.OutcomeOf(<-written))
					require.Equal(t, scene.want, read(), "the first write took effect again")
				})
			})
		}
	}
}

// flushNewerKeys writes other keys to one node and flushes it, so that its new tables have a high dot.
func flushNewerKeys(t *testing.T, c *kvtest.Cluster, node int) {
	for n := range 40 {
		copyTo(t, c, node, fmt.Sprint("other", n), plainRecord(c, node, 0, "value"))
	}
	require.NoError(t, probe.Flush(db(c, node)))
}
