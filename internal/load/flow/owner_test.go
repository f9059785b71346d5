package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAnOwnerThatStoresWritesCountsAsOverloaded(t *testing.T) {
	var o Owner
	o.Bulk.RecordStored(now, ms, kB)
	o.Writes.RecordFailure(now+100*ms, Failure{Cost: kB, Waited: Forever})
	o.RecordRefusal(now + 200*ms)
	require.Equal(t, Forever, o.SinceRefusal(now+time.Second))

	o.Writes.RecordStored(now+300*ms, ms, kB)
	o.RecordRefusal(now + 400*ms)
	o.RecordRefusal(now + 2*time.Second)
	require.Equal(t, 2600*ms, o.SinceRefusal(now+3*time.Second))
}
