package client

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

func TestPollerLimitAdmitsTheNewestAndTheOldestInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l pollerLimit
		for range maxPollers {
			require.NoError(t, l.acquire(t.Context(), run.Forever))
		}
		admitted := make(chan int, 3)
		for i := range 3 {
			go func() {
				if l.acquire(t.Context(), run.Forever) == nil {
					admitted <- i
				}
			}()
			synctest.Wait()
		}
		require.ErrorIs(t, l.acquire(t.Context(), time.Now().Add(time.Second)), errs.Timeout)
		require.Empty(t, admitted)
		for _, want := range []int{2, 0, 1} {
			l.release()
			require.Equal(t, want, <-admitted)
		}
		l.release()
		require.NoError(t, l.acquire(t.Context(), time.Now().Add(time.Second)))
		require.ErrorIs(t, l.acquire(t.Context(), time.Now().Add(time.Second)), errs.Timeout)
	})
}
