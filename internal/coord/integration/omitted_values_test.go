//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
)

// requireScanMatchesGets checks that a scan returns count items, each as Get returns it.
func requireScanMatchesGets(t *testing.T, kv kvstore.KV, count int) {
	t.Helper()
	for it, err := range kv.Scan(ctx, kvstore.All) {
		require.NoError(t, err)
		want, err := kv.Get(ctx, it.Key, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, want, it)
		count--
	}
	require.Zero(t, count)
}

func TestSimScanTakesValuesFromOneOwner(t *testing.T) {
	const keys = 120 // These fill more than two pages.
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		var b kvstore.Batch
		for i := range keys {
			b.Put(fmt.Sprint(i), bulkyValue[i:])
		}
		require.NoError(t, db.Apply(ctx, &b, kvstore.All))
		received := receivedDuring(db, func() { require.Len(t, list(t, db, kvstore.All), keys) })
		require.Less(t, int(received), 2*keys*60, "each remote owner sends each key once, without its value")
		requireScanMatchesGets(t, c.Client(nil), keys)
	})
}

func TestSimScanFindsValuesThatOnlyOneOwnerHas(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		count := writeEveryKind(t, db)
		for round, kv := range []kvstore.KV{db, c.Client(nil)} {
			for node := range 3 {
				overwritten := fmt.Sprint("overwritten ", round, node)
				_, err := db.Put(ctx, overwritten, []byte("old"), kvstore.All)
				require.NoError(t, err)
				for _, key := range []string{overwritten, fmt.Sprint("new ", round, node)} {
					require.NoError(t, probe.StoreLocally(c.Node(node).DB(), key, []byte(key), probe.Store(db).Clock.TimestampForMessage()+1000))
					count++
				}
			}
			requireScanMatchesGets(t, kv, count)
		}
	})
}

// With five nodes, the coordinator owns only some keys, and the owners' pages arrive in any order.
func TestSimScanTakesValuesFromRemoteOwner(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5}, func(t *testing.T, c *kvtest.Cluster) {
		count := writeEveryKind(t, c.Node(0).DB())
		requireScanMatchesGets(t, c.Node(0).DB(), count)
		requireScanMatchesGets(t, c.Client(nil), count)
	})
}

func TestSimGetManyTakesValuesFromOwnCopy(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		writeEveryKind(t, db)
		_, err := db.Put(ctx, "simple", bulkyValue, kvstore.All)
		require.NoError(t, err)
		received := receivedDuring(db, func() { _, err = db.GetMany(ctx, []string{"simple", "plain"}) })
		require.NoError(t, err)
		require.Less(t, int(received), len(bulkyValue))

		keys := append(list(t, db), "absent", "deleted", "expired", "0", "1", "2")
		for round, kv := range []kvstore.KV{db, c.Client(nil)} {
			for node := range 3 {
				stamp := probe.Store(c.Node(node).DB()).Clock.TimestampForMessage() + 1000
				require.NoError(t, probe.StoreLocally(c.Node(node).DB(), fmt.Sprint(node), fmt.Append(nil, round), stamp))
			}
			items, err := kv.GetMany(ctx, keys, kvstore.All)
			require.NoError(t, err)
			for i, key := range keys {
				want, _ := kv.Get(ctx, key, kvstore.All) // Some keys are not found.
				require.Equal(t, want, items[i])
			}
		}
	})
}

// A read now and then asks a slow owner too. No owner is then left to ask for the values if the local disk hangs.
func TestSimGetManySurvivesHungDiskWhileRetryingSlowOwner(t *testing.T) {
	var delay atomic.Int64
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if i == 0 {
			sim.DelayTableReads(o, &delay)
		}
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		c.Settle()
		sim.FillAllNodesWithSameKeys(c, 1000)
		db := c.Node(0).DB()
		for _, n := range probe.Cluster(db).View().Nodes {
			latency := time.Millisecond
			if n.ID == c.Node(2).ID() {
				latency = time.Minute
			}
			n.RecordReadLatency(time.Now(), latency)
		}
		delay.Store(int64(time.Minute))
		defer delay.Store(0)
		began := time.Now()
		items, err := db.GetMany(ctx, []string{"key-000000000007", "key-000000000008"})
		require.NoError(t, err)
		require.NotEmpty(t, items[0].Value)
		require.Less(t, time.Since(began), 200*time.Millisecond)
	})
}

func TestSimOwnerStopsReadingLargeValuesThatItOmits(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		view := probe.Cluster(db).View()
		remote := &view.Nodes[(int(view.Self)+1)%len(view.Nodes)]
		q := replica.ManyRequest{To: remote.UID, Epoch: view.Number}
		for _, key := range []string{"a", "b", "c"} {
			_, err := db.Put(ctx, key, make([]byte, 512<<10), kvstore.All)
			require.NoError(t, err)
			q.Records = append(q.Records, replica.KeyRecord{Key: []byte(key)})
		}
		for _, op := range []replica.Op{replica.OpReadMany, owner.OpReadManyDots} {
			a := <-probe.Cluster(db).Ask(remote, op, q.AppendRead(nil), nil, time.Now().Add(time.Second))
			require.NoError(t, a.Err)
			reply, err := replica.DecodeManyReplyInto(nil, a.Body, len(q.Records))
			require.NoError(t, err)
			require.Equal(t, replica.OK, reply.Answers[1].Status, "op %d", op)
			require.Equal(t, replica.Overloaded, reply.Answers[2].Status, "op %d", op)
		}
	})
}
