package move

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestALatePageEnds reads from a disk that takes a second for each record. However late a page is, it advances.
func TestALatePageEnds(t *testing.T) {
	slowScan := func(yield func(lsm.Record, error) bool) {
		dot := vclock.Dot{Stamp: 1}
		for token := uint64(10); token <= 1000; token += 10 {
			time.Sleep(time.Second)
			if !yield(lsm.Record{Token: token, Key: []byte("key"), Kind: lsm.Value, Min: dot, Max: dot}, nil) {
				return
			}
		}
	}
	for allowed, records := range map[time.Duration]int{0: 1, 7 * time.Second: 2, time.Hour: 100} {
		synctest.Test(t, func(t *testing.T) {
			page := outgoingPage{StreamPage: replica.StreamPage{End: 1009}, limit: basePageBytes, maxScanned: 1000, deadline: time.Now().Add(allowed)}
			require.NoError(t, new(Mover).readRecords(&replica.StreamRequest{Hi: page.End}, slowScan, &page))
			require.Equal(t, records, page.count)
			require.EqualValues(t, 10*records+9, page.End)
		})
	}
}
