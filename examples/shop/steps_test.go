package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A steppedStore passes each Get and each write through step. It also runs each Update function on an absent key first,
// and discards the result.
type steppedStore struct {
	kvstore.Store
	step func(call func() error) error
}

func (s steppedStore) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (it kvstore.Item, err error) {
	err = s.step(func() (err error) {
		it, err = s.Store.Get(ctx, key, opts...)
		return err
	})
	return it, err
}

func (s steppedStore) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	return kvstore.Version{}, s.step(func() error {
		_, err := s.Store.Put(ctx, key, value, opts...)
		return err
	})
}

func (s steppedStore) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	return s.step(func() error { return s.Store.Delete(ctx, key, opts...) })
}

func (s steppedStore) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	return s.step(func() error { return s.Store.Apply(ctx, b, opts...) })
}

func (s steppedStore) Update(
	ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption,
) (it kvstore.Item, err error) {
	_, _ = fn(kvstore.Item{Key: key})
	err = s.step(func() (err error) {
		it, err = s.Store.Update(ctx, key, fn, opts...)
		return err
	})
	return it, err
}

// unreliable returns a shop that pauses around its calls, and loses the answers to one in ten.
func unreliable(db kvstore.Store, seed uint64) *shop {
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(seed, 0))
	draw := func(n int) int {
		mu.Lock()
		defer mu.Unlock()
		return random.IntN(n)
	}
	return &shop{db: steppedStore{db, func(call func() error) error {
		time.Sleep(time.Millisecond << draw(9))
		err := call()
		time.Sleep(time.Millisecond << draw(9))
		if draw(10) == 0 {
			return kvstore.ErrTimeout
		}
		return err
	}}}
}

// interrupted returns a shop that calls interrupt before its call with the given index, counted from 0.
func interrupted(db kvstore.Store, index int, interrupt func()) *shop {
	var calls atomic.Int64
	return &shop{db: steppedStore{db, func(call func() error) error {
		if calls.Add(1) == int64(index)+1 {
			interrupt()
		}
		return call()
	}}}
}

// crashAtEveryStep runs work at node 0, which crashes before the first call, then before the second, and so on. The
// other functions run at node 1. Each round has a user of its own.
func crashAtEveryStep(t *testing.T, prepare func(testing.TB, *shop, string), work func(*shop, string) error, check func(testing.TB, *shop, string)) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		survivor := &shop{db: c.Node(1)}
		for step := 0; ; step++ {
			user := string(rune('a' + step))
			prepare(c.T, survivor, user)
			err := work(interrupted(c.Node(0), step, func() { c.Crash(0) }), user)
			if c.Node(0).Runs() {
				require.NoError(c.T, err)
				require.Greater(c.T, step, 2)
				return
			}
			require.Error(c.T, err)
			check(c.T, survivor, user)
			c.Restart(0)
			c.Settle()
		}
	})
}
