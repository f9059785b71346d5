package serve

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/room"
)

func TestReadsOfAConnectionTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{life: &run.Lifecycle{}}
		s.life.MaxRequest = time.Second
		admitted := make(chan *clientCall, 1000)
		from := &clientConn{ctx: t.Context(), readBudget: room.NewBudget(maxReadBytesPerConn)}
		from.updateValueSizeEstimate(1 << 20)
		for range 100 {
			c := &clientCall{server: s, conn: from, deadline: time.Now().Add(time.Second)}
			go func() {
				if c.tryReserveReadMemory() {
					admitted <- c
				}
			}()
		}
		synctest.Wait()
		require.Len(t, admitted, 32)
		(<-admitted).releaseReadMemory()
		synctest.Wait()
		require.Len(t, admitted, 32)
		time.Sleep(time.Second) // the others give up
		synctest.Wait()
		for len(admitted) > 0 {
			(<-admitted).releaseReadMemory()
		}
		require.Zero(t, from.readBudget.Load())
	})
}
