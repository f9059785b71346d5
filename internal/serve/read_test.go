package serve

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/room"
)

func TestReadsOfAConnectionTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{life: &run.Lifecycle{}}
		s.life.MaxRequest = time.Second
		admitted := make(chan *call, 1000)
		from := &conn{ctx: t.Context(), reading: room.NewBudget(maxReadingEach)}
		from.saw(1 << 20)
		for range 100 {
			c := &call{server: s, conn: from, deadline: run.Now().Add(time.Second)}
			go func() {
				if c.reserve() {
					admitted <- c
				}
			}()
		}
		synctest.Wait()
		require.Len(t, admitted, 32)
		(<-admitted).release()
		synctest.Wait()
		require.Len(t, admitted, 32)
		time.Sleep(time.Second) // the others give up
		synctest.Wait()
		for len(admitted) > 0 {
			(<-admitted).release()
		}
		require.Zero(t, from.reading.Load())
	})
}
