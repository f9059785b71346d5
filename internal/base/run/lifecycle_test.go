package run

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life, c := NewLifecycle(Settings{}), make(chan int, 1)
		_, err := Wait(life.Context(), time.Now().Add(time.Second), c)
		require.Equal(t, ErrTimeout, err)

		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(ErrClosed) // as a caller's errgroup would, of another node
		_, err = Wait(ctx, Forever, c)
		require.Equal(t, context.Canceled, err)

		life.Stop()
		_, err = Wait(life.Context(), Forever, c)
		require.Equal(t, ErrClosed, err)
		for i := range 100 {
			c <- i
			got, err := Wait(life.Context(), time.Now(), c)
			require.NoError(t, err, "a value that is there wins")
			require.Equal(t, i, got)
		}
	})
}

// TestBackground: Stop interrupts such work and waits for its end.
func TestBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		life := NewLifecycle(Settings{})
		var ended error
		go life.RunUntilStop(t.Context(), func(ctx context.Context) error {
			err := Pause(ctx, time.Hour)
			_ = Pause(t.Context(), time.Second)
			ended = err
			return nil
		})
		synctest.Wait()
		life.Calls.RefuseNewCalls()
		<-life.Calls.Drained
		life.Stop()
		require.Equal(t, ErrClosed, ended)
		require.Equal(t, ErrClosed, life.RunUntilStop(t.Context(), nil))
	})
}
