package typed

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// TestAMirrorNoticesSleep imitates a machine that sleeps by a wall clock that jumps ahead of the monotonic one.
func TestAMirrorNoticesSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, lead := newMirror[int](), time.Duration(0)
		m.clock.read = func() (awake, wall time.Duration) { return time.Since(m.began), time.Since(m.began) + lead }
		shows := func() bool {
			m.clockUpperBound.Store(int64(m.clock.now() + expiryLookahead)) // as keepCachedTimeFresh does
			_, ok := m.Get("brief")
			return ok
		}
		brief := kvstore.Item{Key: kvstore.Group("g").Key("brief"), Expires: time.Now().Add(time.Minute)}
		m.storeEntry(&Event[int]{Event: kvstore.Event{Item: brief}}, nil)
		m.markCaughtUp(time.Now())
		time.Sleep(time.Second)
		require.Equal(t, time.Second, m.Age())
		require.True(t, shows())

		lead -= 2 * time.Hour
		require.Equal(t, time.Second, m.Age(), "a wall clock that is set back changes nothing")

		before := time.Now()
		time.Sleep(time.Second)
		lead += time.Hour
		m.markCaughtUp(before)
		require.Equal(t, time.Hour+2*time.Second, m.Age(), "a proof from before the sleep is not recent")
		require.False(t, shows())

		m.markCaughtUp(time.Now())
		time.Sleep(time.Second)
		require.Equal(t, time.Second, m.Age())
		require.True(t, shows(), "the watch vouches for the value, so the wall clock was set ahead")
	})
}
