package run

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCallLimitAdmitsExactlyItsPlaces(t *testing.T) {
	l := NewCallLimit(100)
	var admitted atomic.Int64
	var callers sync.WaitGroup
	for range 1000 {
		callers.Go(func() {
			if l.TryEnter(t.Context()) {
				admitted.Add(1)
			}
		})
	}
	callers.Wait()
	require.EqualValues(t, 100, admitted.Load())
	require.EqualValues(t, 900, l.Refused())

	require.True(t, l.TryEnter(ContinueCall(t.Context())))
	l.Leave()
	require.True(t, l.IsFull(), "the continued call took a place of its own")
	l.Leave()
	require.True(t, l.TryEnter(t.Context()))
}

func TestAreRefusalsSustained(t *testing.T) {
	tenSeconds := []int64{1, 2, 3, 4, 5, 6, 7, 8, 9, 10}
	for _, c := range []struct {
		name    string
		seconds []int64
		now     int64
		want    bool
	}{
		{"unused entries after the start", make([]int64, refusalWindow), 1, false},
		{"nine seconds", tenSeconds[:9], 10, false},
		{"ten seconds", tenSeconds, 10, true},
		{"the first is almost a minute old", tenSeconds, 60, true},
		{"the first is a minute old", tenSeconds, 61, false},
		{"repeated bursts", []int64{5, 10, 15, 20, 25, 30, 35, 40, 45, 50}, 50, true},
	} {
		require.Equal(t, c.want, areRefusalsSustained(c.seconds, c.now), c.name)
	}
}
