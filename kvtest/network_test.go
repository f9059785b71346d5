package kvtest

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Connections that end together schedule deliveries for the present instant, under the race detector on several threads.
func TestDeliveriesThatAreDueAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const senders, each = 8, 2000
		var c Cluster
		var delivered atomic.Int64
		var sending sync.WaitGroup
		for range senders {
			sending.Go(func() {
				for range each {
					c.scheduleDelivery(time.Now(), func() { delivered.Add(1) })
				}
			})
		}
		sending.Wait()
		synctest.Wait()
		require.EqualValues(t, senders*each, delivered.Load())
	})
}
