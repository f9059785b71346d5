package lock

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// These tests spell out each threshold, so that changing a constant fails them.

func newTestContender(kv kvstore.KV) *contender {
	k := newLockKey(kv, "lock", time.Minute, nil)
	return &contender{lockKey: k, queuePosition: newQueuePosition(k), began: time.Now()}
}

func markFor(lasts, timeout time.Duration) overloadMark {
	return overloadMark{time.Now().Add(lasts).UnixMilli(), timeout.Milliseconds()}
}

func TestThresholdsOfAnOverloadMark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, test := range []struct {
			lasts, timeout time.Duration
			applies        bool
		}{
			{time.Millisecond, 1700 * time.Millisecond, true},
			{time.Millisecond, 1701 * time.Millisecond, false},
			{0, time.Second, false},
		} {
			require.Equal(t, test.applies, markFor(test.lasts, 1600*time.Millisecond).appliesTo(test.timeout), "%+v", test)
		}
	})
}

func TestThresholdsForMarkingAQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const short, long = 3999 * time.Millisecond, 4001 * time.Millisecond
		for _, test := range []struct {
			before, after queueFlags
			gotLock       bool
			missedAfter   time.Duration
		}{
			{before: queueFlags{missedTurns: 2}, gotLock: true},
			{before: queueFlags{missedTurns: 2}, after: queueFlags{missedTurns: 2}},
			{before: queueFlags{missedTurns: 1}, missedAfter: short, after: queueFlags{missedTurns: 2}},
			{before: queueFlags{missedTurns: 2}, missedAfter: short, after: queueFlags{missedTurns: 3, overload: markFor(short, short)}},
			{before: queueFlags{missedTurns: 2}, missedAfter: long, after: queueFlags{missedTurns: 3, overload: markFor(4*time.Second, long)}},
			{
				before:      queueFlags{missedTurns: 3, overload: markFor(short, long)},
				missedAfter: short,
				after:       queueFlags{missedTurns: 4, overload: markFor(short, long)},
			},
		} {
			q := queue{queueFlags: test.before, gotLock: test.gotLock, missedTurnAfter: test.missedAfter}
			q.recordEndOfWait()
			require.Equal(t, test.after, q.queueFlags, "%+v", test)
		}
	})
}

// A fixedReadKV answers every Get with err.
type fixedReadKV struct {
	kvstore.KV
	err error
}

func (kv fixedReadKV) Get(context.Context, string, ...kvstore.GetOption) (kvstore.Item, error) {
	return kvstore.Item{}, kv.err
}

func TestThresholdsOfAMissedTurn(t *testing.T) {
	for _, test := range []struct {
		wasFar, mayHold, missed bool
		ahead                   int
		readErr                 error
	}{
		{wasFar: true, ahead: 3, readErr: kvstore.ErrNotFound, missed: true},
		{wasFar: true, ahead: 4, readErr: kvstore.ErrNotFound},
		{wasFar: false, readErr: kvstore.ErrNotFound},
		{wasFar: true, readErr: kvstore.ErrTimeout},
		{wasFar: true},
		{wasFar: true, mayHold: true, missed: true},
	} {
		c := newTestContender(fixedReadKV{err: test.readErr})
		c.wasFarFromHead = test.wasFar
		c.mayHoldLock = test.mayHold
		c.queue.waitersAhead = test.ahead
		require.Equal(t, test.missed, c.hasMissedTurn(t.Context()), "%+v", test)
	}
}

func TestThresholdsForLeavingAnOverloadedQueue(t *testing.T) {
	const waiters, ms = 1000, time.Millisecond
	for _, test := range []struct {
		timeout, left time.Duration
		ahead         int
		fewest, most  int
	}{
		{2000 * ms, 1001 * ms, 4, 0, 0},
		{2000 * ms, 950 * ms, 4, 1, waiters / 2},
		{2000 * ms, 300 * ms, 4, waiters / 2, waiters - 1},
		{2000 * ms, 250 * ms, 4, waiters, waiters},
		{2000 * ms, 250 * ms, 3, 0, 0},
		{time.Minute, 2001 * ms, 4, 0, 0},
		{time.Minute, 1900 * ms, 4, 1, waiters / 2},
		{time.Minute, 500 * ms, 4, waiters, waiters},
		{time.Hour, 500 * ms, 4, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), test.left)
			defer cancel()
			leaving := 0
			for range waiters {
				c := newTestContender(nil)
				c.began = time.Now().Add(test.left - test.timeout)
				c.queue.waitersAhead = test.ahead
				c.queue.overload = markFor(time.Second, time.Minute)
				require.False(t, c.shouldLeaveOverloadedQueue(t.Context()), "a waiter without a deadline stays")
				if c.shouldLeaveOverloadedQueue(ctx) {
					leaving++
				}
			}
			require.GreaterOrEqual(t, leaving, test.fewest, "%+v", test)
			require.LessOrEqual(t, leaving, test.most, "%+v", test)
		})
	}
}
