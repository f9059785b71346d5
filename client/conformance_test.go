package client_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

type store interface {
	kvstore.KV
	kvstore.Mergeable
	Close() error
}

// TestConformance asks the same of an embedded node and of a client.
func TestConformance(t *testing.T) {
	for name, test := range map[string]func(testing.TB, *kvtest.Cluster, store){
		"keys": testKeys, "bad input": testBadInput, "updates": testUpdates, "batches and scans": testMany,
		"mergeable": testMergeable, "failures": testFailures, "closed": testClosed,
	} {
		t.Run(name+"/embedded", func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) { test(t, c, c.Node(0).DB()) })
		})
		t.Run(name+"/client", func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) { test(t, c, c.Client(nil)) })
		})
	}
}

func testKeys(t testing.TB, c *kvtest.Cluster, kv store) {
	const k = "any/\x00\xff bytes"
	same := func(want error) (it kvstore.Item) {
		theirs, _ := c.Node(1).DB().Get(ctx, k, kvstore.All)
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.LocalQuorum, kvstore.AtLeast(3)} {
			var err error
			it, err = kv.Get(ctx, k, level)
			require.True(t, err == want, "%v", err)
			require.Equal(t, theirs, it)
		}
		return it
	}
	same(kvstore.ErrNotFound)
	v := put(t, kv, k, "", kvstore.All, kvstore.TTL(time.Second))
	require.True(t, same(nil).Version.Equal(v))
	time.Sleep(2 * time.Second)
	same(kvstore.ErrNotFound)
	put(t, kv, k, "a", kvstore.All, kvstore.Replaces(v))
	b := put(t, kv, k, "b", kvstore.All, kvstore.Replaces(v))
	require.Len(t, same(nil).Siblings(), 2)
	require.NoError(t, kv.Delete(ctx, k, kvstore.All, kvstore.Replaces(b)))
	require.Equal(t, "a", string(same(nil).Value))
	require.NoError(t, kv.Delete(ctx, k, kvstore.All))
	require.True(t, same(kvstore.ErrNotFound).Version.After(v))
}

func testBadInput(t testing.TB, _ *kvtest.Cluster, kv store) {
	var none context.Context
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	huge := make([]byte, 17<<20)
	for kind, all := range map[error][]error{
		kvstore.ErrInvalid: {kv.Delete(ctx, ""), kv.Delete(none, "k"), kv.Delete(ctx, "k", kvstore.Sloppy), kv.Apply(ctx, nil),
			errOf(kv.Get(ctx, "k", kvstore.AtLeast(4))), errOf(kv.Put(ctx, "k", nil, kvstore.TTL(0))), errOf(kv.Update(ctx, "k", nil)),
			errOf(kv.Update(ctx, "k", lengthen, kvstore.Replaces(kvstore.Version{}))),
			errOf(kv.GetMany(none, nil)), errOf(kv.GetMany(ctx, make([]string, kvstore.MaxBatch+1)))},
		kvstore.ErrKeyTooLarge: {errOf(kv.Get(ctx, strings.Repeat("k", 5000), kvstore.One)), kv.Delete(ctx, strings.Repeat("k", 1<<17))},
		kvstore.ErrValueTooLarge: {errOf(kv.Put(ctx, "k", huge[:1<<20+1])), errOf(kv.Put(ctx, "k", huge)),
			errOf(kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return huge, nil }))},
		context.Canceled:   {kv.Delete(cancelled, "k"), errOf(kv.GetMany(cancelled, []string{"k"}))},
		kvstore.ErrTimeout: {kv.Delete(expired, "k"), errOf(kv.Update(expired, "k", lengthen))},
	} {
		for _, err := range all {
			requireFailure(t, err, kind, kvstore.NotApplied)
		}
	}
	require.ErrorIs(t, errOf(kv.Get(ctx, "k")), kvstore.ErrNotFound)
}

func testUpdates(t testing.TB, c *kvtest.Cluster, kv store) {
	var wg sync.WaitGroup
	for i := range 60 {
		wg.Go(func() { assert.NoError(t, errOf([]store{kv, kv, c.Node(2).DB()}[i%3].Update(ctx, "n", lengthen))) })
	}
	wg.Wait()
	runs, own := 0, fmt.Errorf("of the caller: %w", kvstore.ErrUnavailable)
	it, err := kv.Update(ctx, "n", func(kvstore.Item) ([]byte, error) { runs++; return nil, own })
	requireFailure(t, err, own, kvstore.NotApplied)
	require.Equal(t, 1, runs)
	require.Len(t, it.Value, 60)

	start := c.Now()
	require.Panics(t, func() { _, _ = kv.Update(ctx, "n", func(kvstore.Item) ([]byte, error) { panic("in fn") }) })
	it, err = kv.Update(ctx, "n", lengthen, kvstore.TTL(time.Hour))
	require.NoError(t, err)
	require.Less(t, c.Now()-start, time.Second, "the panic has freed the key")
	require.Equal(t, get(t, kv, "n"), it)

	_, err = kv.Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
		put(t, kv, "n", "rival", kvstore.All)
		return nil, nil
	})
	var conflict *kvstore.ConflictError
	require.ErrorAs(t, err, &conflict)
	requireFailure(t, err, kvstore.ErrConflict, kvstore.NotApplied)
	require.Equal(t, get(t, kv, "n"), conflict.Item)

	_, err = kv.Update(ctx, "n", func(kvstore.Item) ([]byte, error) { time.Sleep(11 * time.Second); return nil, nil })
	requireFailure(t, err, kvstore.ErrTimeout, kvstore.NotApplied)
}

func testMany(t testing.TB, c *kvtest.Cluster, kv store) {
	var b kvstore.Batch
	var keys []string
	require.NoError(t, kv.Apply(ctx, &b))
	for i := range 400 {
		keys = append(keys, key(i))
		b.Put(key(i), []byte("first"))
		b.Put(key(i), []byte(key(i)), kvstore.TTL(time.Hour))
	}
	b.Delete(key(0))
	b.Put("empty", nil)
	b.Put("", nil)
	b.Put("bad", nil, kvstore.AtLeast(9))
	var failed *kvstore.BatchError
	require.ErrorAs(t, kv.Apply(ctx, &b), &failed)
	requireFailure(t, failed, kvstore.ErrInvalid, kvstore.Unknown)
	require.Equal(t, []int{2, 802, 803, 804}, []int{len(failed.Failed), failed.Failed[0].Index, failed.Failed[1].Index, failed.Of})

	items, err := kv.GetMany(ctx, append(keys, "", key(1)))
	requireFailure(t, err, kvstore.ErrInvalid, kvstore.NotApplied)
	require.False(t, items[0].Found())
	require.Equal(t, items[1], items[401])
	for i, it := range items[1:400] {
		require.Equal(t, key(1+i), string(it.Value))
		require.NotZero(t, it.Expires)
	}
	all := collect(t, kv.Scan(ctx))
	require.Len(t, all, 400)
	require.Equal(t, collect(t, c.Node(1).DB().Scan(ctx)), all)
	require.Equal(t, all[101:], collect(t, kv.Scan(ctx, all[100].Cursor())))
	require.Len(t, collect(t, kv.Scan(ctx, kvstore.Prefix("key/39"))), 11)
}

func testMergeable(t testing.TB, _ *kvtest.Cluster, kv store) {
	for range 2 {
		require.NoError(t, kv.Counter("c").Add(ctx, 5, kvstore.RequestID("once")))
	}
	requireFailure(t, kv.Counter("c").Add(ctx, math.MaxInt64), kvstore.ErrOverflow, kvstore.NotApplied)
	requireFailure(t, kv.Set("c").Add(ctx, "x"), kvstore.ErrWrongType, kvstore.NotApplied)
	n, err := kv.Counter("c").Value(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 5, n)
	for _, s := range []kvstore.Set{kv.Set("s"), kv.Map("m").Set("s")} {
		require.NoError(t, s.Update(ctx, []string{"a", "b"}, nil))
		require.NoError(t, s.Remove(ctx, "a"))
		elements, err := s.Elements(ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"b"}, elements)
	}
}

func testFailures(t testing.TB, c *kvtest.Cluster, kv store) {
	k, start := keyAt(c.Node(0).DB().Ring(), 0), c.Now()
	c.Freeze(2, 2*time.Second)
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var e *kvstore.QuorumError
	require.ErrorAs(t, kv.Delete(short, k, kvstore.All), &e)
	requireFailure(t, e, context.DeadlineExceeded, kvstore.Unknown)
	require.Equal(t, []any{"delete", k, kvstore.All, 3, 2}, []any{e.Op, e.Key, e.Level, e.Required, e.Received}, "the node knew the deadline")
	require.LessOrEqual(t, c.Now()-start, time.Second)

	time.Sleep(2 * time.Second)
	c.Stop(1)
	c.Stop(2)
	require.ErrorAs(t, kv.Delete(ctx, k), &e)
	requireFailure(t, e, kvstore.ErrUnavailable, kvstore.NotApplied)
	require.True(t, kvstore.Retryable(e))
	require.EqualError(t, e, c.Node(0).DB().Delete(ctx, k).Error())
	require.ErrorAs(t, errOf(kv.GetMany(ctx, []string{"a", "b"})), &e)
	require.Equal(t, "a", e.Key)
	put(t, kv, k, "v", kvstore.One)
}

func testClosed(t testing.TB, _ *kvtest.Cluster, kv store) {
	_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return nil, kv.Close() })
	for _, err := range []error{err, kv.Delete(ctx, "k"), errOf(kv.GetMany(ctx, []string{"k"})), kv.Counter("k").Add(ctx, 1)} {
		requireFailure(t, err, kvstore.ErrClosed, kvstore.NotApplied)
	}
	require.NoError(t, kv.Close())
}

func TestSessionsSpanClientsAndNodes(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		o := &client.Options{SeedsOnly: true, Read: kvstore.One, Write: kvstore.One, Timeout: time.Second}
		ahead, behind := c.Client(o, 0), c.Client(o, 2)
		put(t, ahead, "k", "old", kvstore.All)
		c.Partition([]int{2})
		wrote, read := kvstore.WithSession(ctx), kvstore.WithSession(ctx)
		require.NoError(t, errOf(ahead.Put(wrote, "k", []byte("new"), kvstore.Quorum)))
		require.NoError(t, errOf(ahead.GetMany(read, []string{"k"})))
		require.Equal(t, "old", string(get(t, behind, "k").Value))
		require.True(t, kvstore.Retryable(errOf(behind.Get(wrote, "k"))))
		require.True(t, kvstore.Retryable(errOf(behind.GetMany(read, []string{"k"}))))
		require.True(t, kvstore.Retryable(errOf(c.Node(2).DB().Get(read, "k", kvstore.One))))
	})
}

func TestSiblingsAreResolvedByTheNode(t *testing.T) {
	for _, r := range []kvstore.Resolver{kvstore.KeepSiblings, kvstore.MergeFunc(func(a, b []byte) []byte { return []byte{a[0] | b[0]} })} {
		db := open(t, kvstore.Options{Conflicts: r})
		cl := dial(t, db.Addr(), nil)
		put(t, cl, "k", "1")
		put(t, cl, "k", "2")
		it := get(t, cl, "k")
		require.Equal(t, get(t, db, "k"), it)
		require.Equal(t, string(it.Value) != "3", it.Conflicted())
	}
}
