package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// atTheLimit runs a test on a shop at which ann has used up her requests. Her window ends at end.
func atTheLimit(t *testing.T, test func(c *kvtest.Cluster, s *shop, end time.Time)) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		s, err := newShop(c.T.Context(), c.Node(0))
		require.NoError(c.T, err)
		defer s.flags.Close()
		for range requestsPerMinute {
			allowed, err := s.allow(c.T.Context(), "ann")
			require.NoError(c.T, err)
			require.True(c.T, allowed)
		}
		it, err := s.db.Get(c.T.Context(), "requests/ann")
		require.NoError(c.T, err)
		test(c, s, it.Expires)
	})
}

func TestWaitingForRetryAfterIsEnough(t *testing.T) {
	for left, seconds := range map[time.Duration]int{
		58500 * time.Millisecond: 59,
		1100 * time.Millisecond:  2,
		100 * time.Millisecond:   1,
	} {
		t.Run(left.String(), func(t *testing.T) {
			atTheLimit(t, func(c *kvtest.Cluster, s *shop, end time.Time) {
				token, err := s.logIn(c.T.Context(), "ann")
				require.NoError(c.T, err)
				send := func() *httptest.ResponseRecorder {
					r := httptest.NewRequestWithContext(c.T.Context(), "GET", "/cart", nil)
					r.SetBasicAuth("ann", token)
					w := httptest.NewRecorder()
					s.handler().ServeHTTP(w, r)
					return w
				}
				time.Sleep(time.Until(end) - left)
				refused := send()
				require.Equal(c.T, http.StatusTooManyRequests, refused.Code)
				require.Equal(c.T, strconv.Itoa(seconds), refused.Header().Get("Retry-After"))
				time.Sleep(time.Duration(seconds) * time.Second)
				require.Equal(c.T, http.StatusOK, send().Code)
			})
		})
	}
}

func TestRetryAfterOnceTheWindowHasEnded(t *testing.T) {
	atTheLimit(t, func(c *kvtest.Cluster, s *shop, end time.Time) {
		time.Sleep(time.Until(end) + time.Millisecond)
		require.Equal(c.T, "1", s.retryAfter(c.T.Context(), "ann"), "the counter has expired")

		allowed, err := s.allow(c.T.Context(), "ann")
		require.NoError(c.T, err)
		require.True(c.T, allowed)
		require.Equal(c.T, "1", s.retryAfter(c.T.Context(), "ann"), "the next window has begun")

		c.Crash(0)
		require.Equal(c.T, "1", s.retryAfter(c.T.Context(), "ann"), "the node is down")
	})
}

func TestRetryAfterWhenTheWindowEndsDuringTheRead(t *testing.T) {
	for _, late := range []time.Duration{0, 3 * time.Second} {
		t.Run(late.String(), func(t *testing.T) {
			atTheLimit(t, func(c *kvtest.Cluster, s *shop, end time.Time) {
				s.db = delaysGet{s.db, end.Add(late)}
				require.Equal(c.T, "1", s.retryAfter(c.T.Context(), "ann"))
			})
		})
	}
}

// A delaysGet holds back the result of each Get until a given time.
type delaysGet struct {
	kvstore.Store
	until time.Time
}

func (s delaysGet) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	it, err := s.Store.Get(ctx, key, opts...)
	time.Sleep(time.Until(s.until))
	return it, err
}
