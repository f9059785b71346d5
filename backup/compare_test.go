package backup_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// withArchive runs three nodes that archive to a bucket, and merge siblings by a function.
func withArchive(t *testing.T, scenario func(c *kvtest.Cluster, bucket *kvtest.Bucket)) {
	bucket := new(kvtest.Bucket)
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 3, Configure: func(_ int, o *kvstore.Options) {
		o.Partitions, o.Archive = 8, &kvstore.Archive{Bucket: bucket, Unencrypted: true}
		o.Conflicts = kvstore.MergeFunc(func(a, b []byte) []byte { return []byte(min(string(a), string(b))) })
	}}, func(c *kvtest.Cluster) { scenario(c, bucket) })
}

func putKeys(c *kvtest.Cluster, prefix string, n int, value string) {
	var b kvstore.Batch
	for i := range n {
		b.Put(fmt.Sprint(prefix, i), []byte(value))
	}
	require.NoError(c.T, c.Node(0).Apply(c.T.Context(), &b))
}

func compare(c *kvtest.Cluster, bucket kvstore.Bucket, kv kvstore.KV) (found backup.Comparison, keys []string, err error) {
	a, err := backup.Open(c.T.Context(), bucket, nil)
	require.NoError(c.T, err)
	found, err = a.Compare(c.T.Context(), kv, &backup.CompareOptions{Differs: func(d backup.Difference) { keys = append(keys, d.Key) }})
	return found, keys, err
}

func TestCompareRaisesNoAlarmUnderLoad(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withArchive(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket) {
		putKeys(c, "k", 300, "a")
		putKeys(c, "k", 100, "b")
		ctx, stop := context.WithCancel(c.T.Context())
		var load sync.WaitGroup
		load.Go(func() {
			db := c.Node(1)
			for i := 0; ctx.Err() == nil; i++ { // what fails must raise no alarm either
				_ = db.Delete(ctx, fmt.Sprint("k", i%200))
				_, _ = db.Put(ctx, fmt.Sprint("brief", i), nil, kvstore.TTL(time.Duration(1+i%5)*time.Second), kvstore.One)
				_ = db.Counter("counter").Add(ctx, 1)
				time.Sleep(300 * time.Millisecond)
			}
		})
		defer load.Wait()
		defer stop()
		time.Sleep(5 * time.Second)
		for _, trouble := range []func(){
			func() {},
			func() { bucket.SetFaults(kvtest.BucketFaults{Delay: 500 * time.Millisecond}) },
			func() { bucket.SetFaults(kvtest.BucketFaults{}); c.Crash(2) },
		} {
			trouble()
			for _, kv := range []kvstore.KV{c.Node(0).DB(), struct{ kvstore.KV }{c.Node(0)}} {
				found, keys, err := compare(c, bucket, kv)
				require.NoError(c.T, err, keys)
				require.Greater(c.T, found.Keys, 50)
			}
		}
	})
}

func TestCompareRefusesTheArchiveOfAnotherCluster(t *testing.T) {
	withArchive(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket) {
		time.Sleep(3 * time.Second)
		other, err := kvstore.Open("", nil)
		require.NoError(c.T, err)
		defer other.Close()
		_, _, err = compare(c, bucket, other)
		require.ErrorContains(c.T, err, "another cluster")
	})
}

func TestCompareOutlastsAClusterThatIsBrieflyAway(t *testing.T) {
	withArchive(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket) {
		putKeys(c, "k", 50, "a")
		time.Sleep(3 * time.Second)
		c.Partition([]int{0})
		time.AfterFunc(15*time.Second, c.Heal)
		found, _, err := compare(c, bucket, c.Node(0).DB())
		require.NoError(c.T, err)
		require.Equal(c.T, 50, found.Keys)
	})
}
