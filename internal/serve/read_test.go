package serve

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/run"
)

func TestReadsShareTheNodesBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{life: &run.Life{}, reading: newBudget(maxReading)}
		s.life.MaxRequest = time.Second
		admitted := make(chan *call, 1000)
		var last *conn
		for _, want := range []int{32, 64, 96, 128, 128} {
			last = &conn{ctx: t.Context(), reading: newBudget(maxReadingEach)}
			last.saw(1 << 20)
			for range 100 {
				c := &call{server: s, conn: last, deadline: run.Now().Add(time.Second)}
				go func() {
					if c.reserve() {
						admitted <- c
					}
				}()
			}
			synctest.Wait()
			require.Len(t, admitted, want)
		}
		(<-admitted).release()
		synctest.Wait()
		require.Len(t, admitted, 128)
		time.Sleep(time.Second) // the others give up
		synctest.Wait()
		for len(admitted) > 0 {
			(<-admitted).release()
		}
		require.Zero(t, s.reading.used.Load())
		require.Zero(t, last.reading.used.Load())
	})
}
