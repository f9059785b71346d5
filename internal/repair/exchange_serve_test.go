package repair

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
)

// TestSessionOutlastsASlowRequest has an asker that gives each request a minute, which a batch then needs to arrive.
func TestSessionOutlastsASlowRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ss sessionTable
		ss.init(run.NewLifecycle(run.Settings{MaxRequest: 10 * time.Second}))
		require.True(t, ss.reserveSlot(run.Forever))
		id := ss.add(new(incomingSession))
		require.NotNil(t, ss.findAndKeepAlive(id, 0, time.Now().Add(time.Minute)))

		time.Sleep(time.Minute)
		require.NotNil(t, ss.findAndKeepAlive(id, 0, time.Now().Add(time.Second)))

		time.Sleep(16 * time.Second)
		require.Nil(t, ss.findAndKeepAlive(id, 0, time.Now()), "after a usual request it has the usual time")
	})
}
