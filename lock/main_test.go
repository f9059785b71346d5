package lock_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

var ctx = context.Background()

const (
	name = "job"
	ttl  = 6 * time.Second
)

func try(t *testing.T, kv kvstore.KV) *lock.Lock {
	t.Helper()
	l, err := lock.Try(ctx, kv, name, ttl)
	require.NoError(t, err)
	return l
}

// once takes the lock, releases it, and returns its token.
func once(t *testing.T, kv kvstore.KV) uint64 {
	t.Helper()
	l, err := lock.Acquire(within(t, 10*time.Minute), kv, name, ttl)
	require.NoError(t, err)
	require.NoError(t, l.Release(ctx))
	return l.Token()
}

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(ctx, d)
	t.Cleanup(cancel)
	return ctx
}

func lost(l *lock.Lock) bool {
	select {
	case <-l.Lost():
		return true
	default:
		return false
	}
}

func free(t *testing.T, kv kvstore.KV) {
	t.Helper()
	_, err := kv.Get(ctx, name, kvstore.Strong)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}

// A line is a KV wrapper without Watch. Its functions, if set, intercept the writes of the lock's key.
type line struct {
	kvstore.KV
	put, del func(send func() error) error
}

func (l *line) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (v kvstore.Version, err error) {
	if key != name || l.put == nil {
		return l.KV.Put(ctx, key, value, opts...)
	}
	err = l.put(func() (err error) {
		v, err = l.KV.Put(context.WithoutCancel(ctx), key, value, opts...)
		return err
	})
	if err != nil {
		return kvstore.Version{}, err
	}
	return v, nil
}

func (l *line) Delete(ctx context.Context, key string, opts ...kvstore.DeleteOption) error {
	if key != name || l.del == nil {
		return l.KV.Delete(ctx, key, opts...)
	}
	return l.del(func() error { return l.KV.Delete(ctx, key, opts...) })
}
