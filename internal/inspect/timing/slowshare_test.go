package timing

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/monitor/activity"
)

func TestWhoIsToBlameForASlowCall(t *testing.T) {
	disk := []string{activity.LocalDisk.String()}
	for _, test := range []struct {
		call   Kind
		keys   int
		causes []string
		want   bool
	}{
		{Get, 1, nil, true},
		{Put, 1, disk, true},
		{Put, 1, []string{activity.OtherCalls.String()}, false},
		{Get, 1, []string{activity.WaitingForPaxosPromise("n1").String()}, false},
		{Update, 1, disk, true},
		{Update, 1, nil, false},
		{GetMany, 10, disk, true},
		{Apply, 500, disk, false},
	} {
		require.Equal(t, test.want, isStoreToBlame(test.call, test.keys, test.causes), "%+v", test)
	}
}
