package lock_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func cancelledAfter(t *testing.T, d time.Duration) context.Context {
	request, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	time.AfterFunc(d, cancel)
	return request
}

func TestReleaseOutlivesItsContext(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(0).DB(), c.Client(nil)} {
			for d := time.Microsecond; d < 10*time.Millisecond; d *= 3 {
				require.NoError(t, try(t, kv).Release(cancelledAfter(t, d)))
				free(t, kv)
				require.NoError(t, try(t, kv).Release(within(t, d)))
				free(t, kv)
			}
		}
	})
}

func TestReleaseGivesUpInTime(t *testing.T) {
	const long = time.Hour
	for _, test := range []struct {
		name      string
		context   func(*testing.T, time.Duration) context.Context
		endsAfter time.Duration
		want      time.Duration
	}{
		{"cancelled", cancelledAfter, 2 * time.Second, 3 * time.Second},
		{"timed out", within, 2 * time.Second, 3 * time.Second},
		{"ended before", within, -long, time.Second},
		{"not ended", within, long, 10 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				l, err := lock.Try(ctx, &line{KV: c.Node(0).DB(), del: dropped}, name, time.Minute)
				require.NoError(t, err)
				began := time.Now()
				require.ErrorContains(t, l.Release(test.context(t, test.endsAfter)), "may stay taken")
				require.Equal(t, test.want, time.Since(began))
			})
		})
	}
}
