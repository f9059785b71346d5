package resp

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/inspect/timing"
)

type unrecordedCall struct{ context.Context }

func (unrecordedCall) RecordCommand(string, bool, time.Duration, error) {}

// TestTurnsKeepToTheirOwnTime has turns queue behind a slow write. None is written under a later deadline than its
// own, or with less than half its time, and none is answered after its deadline. The last has too little time for a write.
func TestTurnsKeepToTheirOwnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type write struct{ requests, seconds int }
		var writes []write
		cmd := &command{runCombined: func(rs []*request) error {
			if err := rs[0].ctx.Err(); err != nil {
				return err
			}
			deadline, _ := rs[0].ctx.Deadline()
			writes = append(writes, write{len(rs), int(time.Until(deadline).Seconds())})
			time.Sleep(10 * time.Second)
			return nil
		}}
		queue := keyQueues{shareCall: func(ctx context.Context) timing.SharedCall { return unrecordedCall{ctx} }}
		queue.mu.waiting = map[string][]*keyWaiter{}
		seconds := []time.Duration{20, 110, 5, 35, 45, 100, 25}
		failures, took := make([]error, len(seconds)), make([]time.Duration, len(seconds))
		var all sync.WaitGroup
		for i, limit := range seconds {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), limit*time.Second)
				defer cancel()
				r, began := &request{conn: &conn{}, cmd: cmd, ctx: ctx}, time.Now()
				queue.runInTurn([]*request{r})
				failures[i], took[i] = r.err, time.Since(began)/time.Second
			})
			synctest.Wait()
		}
		all.Wait()
		require.Equal(t, []write{{1, 20}, {2, 25}, {2, 80}}, writes)
		require.Equal(t, []time.Duration{10, 30, 5, 20, 20, 30, 25}, took)
		require.Equal(t, []error{nil, nil, context.DeadlineExceeded, nil, nil, nil, context.DeadlineExceeded}, failures)
		require.Empty(t, queue.mu.waiting)
	})
}
