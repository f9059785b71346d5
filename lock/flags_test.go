package lock

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestOverloadMarkSparesLongerTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stored kvstore.Item
		for range missedTurnsForOverload {
			require.False(t, decodeFlags(stored).overload.isActive())
			q := newFrontQueue(newLockKey(nil, "lock", time.Minute, nil))
			q.queueFlags = decodeFlags(stored)
			q.missedTurnAfter = 2 * time.Second
			q.recordEndOfWait()
			stored.Value = q.encode(nil)
		}
		mark := decodeFlags(stored).overload
		require.True(t, mark.appliesTo(2*time.Second))
		require.False(t, mark.appliesTo(3*time.Second))
	})
}

func FuzzNumericFlag(f *testing.F) {
	f.Add(int64(3), "timeout=2000 overloaded-until=1")
	f.Add(int64(0), " missed=99999999999999999999")
	f.Fuzz(func(t *testing.T, n int64, rest string) {
		decodeFlags(kvstore.Item{Value: []byte(rest)})
		require.Equal(t, n, decodeNumericFlag(fmt.Append(nil, missedFlag, n, " ", rest), missedFlag))
	})
}
