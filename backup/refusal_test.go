package backup_test

import (
	"context"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// withLimitOfOneCall runs a scenario for each place where MaxCalls refuses calls.
func withLimitOfOneCall(t *testing.T, scenario func(c *kvtest.Cluster, bucket *kvtest.Bucket, kv sim.LimitedKV)) {
	effort.SkipUnlessSystemRun(t)
	for i := range 3 {
		bucket := new(kvtest.Bucket)
		configure := func(_ int, o *kvstore.Options) {
			o.Partitions = 8
			o.MaxCalls = 1
			o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
		}
		kvtest.Run(t, 1, &kvtest.Options{Configure: configure}, func(c *kvtest.Cluster) {
			c.Ready()
			scenario(c, bucket, sim.LimitedKVs(c, 1)[i])
		})
	}
}

func TestUndoOutlastsFullLimit(t *testing.T) {
	withLimitOfOneCall(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket, kv sim.LimitedKV) {
		ctx := c.T.Context()
		putKeys(c, "k", 50, "good")
		time.Sleep(time.Minute)
		since := time.Now()
		time.Sleep(time.Second)
		putKeys(c, "k", 100, "bad")
		time.Sleep(time.Second)
		until := time.Now()
		free := kv.Fill()
		time.Sleep(time.Minute)
		a, err := backup.Open(ctx, bucket, nil)
		require.NoError(c.T, err)

		began := time.Now()
		_, err = a.Undo(ctx, kv.KV, since, until, kvstore.Prefix("k"))
		require.ErrorIs(c.T, err, kvstore.ErrOverloaded)
		require.Less(c.T, time.Since(began), time.Minute, "the undo must not wait again for each key")

		time.AfterFunc(10*time.Second, free)
		done, err := a.Undo(ctx, kv.KV, since, until, kvstore.Prefix("k"))
		require.NoError(c.T, err)
		require.Len(c.T, done, 100)
		require.False(c.T, slices.ContainsFunc(done, func(u backup.Undone) bool { return u.Action == backup.Skipped }))
	})
}

// A firstRecheckRefused KV misses a key in its scan, and has a full limit when Compare first reads that key again.
type firstRecheckRefused struct {
	sim.LimitedKV
	levels []kvstore.Consistency
}

func (f *firstRecheckRefused) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		for it, err := range f.KV.Scan(ctx, opts...) {
			if it.Key != "k0" && !yield(it, err) {
				return
			}
		}
	}
}

func (f *firstRecheckRefused) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	if f.levels == nil {
		time.AfterFunc(5*time.Second, f.Fill())
	}
	call, _ := kvstore.CallOf(opts)
	f.levels = append(f.levels, call.Level)
	return f.KV.GetMany(ctx, keys, opts...)
}

func TestCompareOutlastsFullLimit(t *testing.T) {
	withLimitOfOneCall(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket, kv sim.LimitedKV) {
		time.AfterFunc(70*time.Second, kv.Fill())
		putKeys(c, "k", 50, "good")
		time.Sleep(time.Minute)
		live := &firstRecheckRefused{LimitedKV: kv}
		found, differences, err := compare(c, bucket, live)
		require.NoError(c.T, err)
		require.Empty(c.T, differences)
		require.EqualValues(c.T, 50, found.Keys)
		require.Equal(c.T, []kvstore.Consistency{kvstore.All}, slices.Compact(live.levels))
	})
}
