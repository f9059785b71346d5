package transport

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type endedCalls map[uint64]error

func (e endedCalls) Complete(tag uint64, _ []byte, err error) { e[tag] = err }

// TestInFlightGrowsWithDistance: a far peer has room for more calls, and each of them is found by its id or fails.
func TestInFlightGrowsWithDistance(t *testing.T) {
	for trip, room := range map[time.Duration]int{0: 64, 2 * time.Millisecond: 64, 30 * time.Millisecond: 128, time.Second: 256} {
		f, ended := newInFlight(64), endedCalls{}
		var ids []uint64
		for tag := range uint64(300) {
			id, ok := f.claim(ended, tag, 1, trip)
			if ok {
				ids = append(ids, id)
			}
		}
		require.Len(t, ids, room)
		for i, id := range ids[:room-1] {
			_, tag, ok := f.take(id)
			require.True(t, ok)
			require.EqualValues(t, i, tag)
		}
		_, remain := f.expire(0, ErrDeadline)
		require.True(t, remain)
		require.False(t, f.idle())
		f.fail(ErrClosed)
		require.Equal(t, endedCalls{uint64(room - 1): ErrClosed}, ended)
		require.True(t, f.idle())
	}
}
