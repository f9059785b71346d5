package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDebtAgesUntilItIsPaid(t *testing.T) {
	var d BacklogTimer
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	require.Zero(t, d.Age(at(1)))
	d.Update(at(2), true)
	d.Update(at(5), true)
	require.Equal(t, 5*time.Second, d.Age(at(7)))
	d.Update(at(8), false)
	require.Zero(t, d.Age(at(9)))
	d.Update(at(10), true)
	require.Equal(t, time.Second, d.Age(at(11)))
}
