package move

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestConcurrentPageReadsCountTheirTimeOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var timer pageReadTimer
		began := time.Now()
		time.Sleep(3 * time.Millisecond)
		require.Equal(t, 3*time.Millisecond, timer.finishRead(began))
		time.Sleep(time.Millisecond)
		require.Equal(t, time.Millisecond, timer.finishRead(began))

		time.Sleep(time.Second)
		require.Equal(t, 2*time.Millisecond, timer.finishRead(time.Now().Add(-2*time.Millisecond)))
	})
}
