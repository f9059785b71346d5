package inspect

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/monitor/condition"
)

func TestLargeClusterPollsRarelyDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const members = 100
		lost := []condition.Condition{{Name: "no-quorum"}}
		var outage outageTracker
		pollsInAMinute := func(local, polled []condition.Condition) (polls int) {
			outage.poll = func() []condition.Condition {
				polls++
				return polled
			}
			for range 20 {
				time.Sleep(statusCheckInterval)
				require.NotEmpty(t, outage.addOutageConditions(local, members))
			}
			return polls
		}
		require.Equal(t, 2, pollsInAMinute(lost, nil), "only this node misses the quorum")
		require.Equal(t, 2, pollsInAMinute(lost, lost), "members are down")
		require.Equal(t, 2, pollsInAMinute(nil, lost), "members are back, but lack data")
		require.Equal(t, 2, pollsInAMinute(lost, lost), "members are down again")

		outage.poll = func() []condition.Condition { return nil }
		require.Empty(t, outage.addOutageConditions(nil, members), "a recovery is confirmed at once")
	})
}
