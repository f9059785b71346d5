//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimJoinOverThinLink has a node join over a link that carries less than a window of pages within
// a request's time, and over one that carries less than a page.
func TestSimJoinOverThinLink(t *testing.T) {
	for _, rate := range []int64{125_000, 40_000} {
		t.Run(fmt.Sprint(rate, " bytes a second"), func(t *testing.T) {
			o := &kvtest.Options{Spares: 1, Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }}
			o.Link = func(from, to int) kvtest.Link {
				if from != 3 && to != 3 {
					return kvtest.Link{}
				}
				return kvtest.Link{Name: fmt.Sprint("from the new node: ", from == 3), BytesPerSecond: rate, Delay: 10 * time.Millisecond}
			}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				c.Settle()
				sim.PutIncompressible(c, 600, 10_000, kvstore.All)
				time.Sleep(2 * time.Minute)
				c.Restart(3)
				joined := func() bool {
					s := sim.Status(c, 0)
					return len(s.Members) == 4 && s.Change == nil && !s.Members[3].Joining
				}
				for began := time.Now(); !joined(); time.Sleep(10 * time.Second) {
					require.Less(c.T, time.Since(began), 10*time.Minute, "%v", sim.Status(c, 0).Change)
				}
			})
		})
	}
}

// TestSimSurveyOfMembersBehindALongQueue has the requests of node 0 take longer than a survey usually waits. AbortChange
// begins with a survey, and is ErrUnavailable unless a majority answers that.
func TestSimSurveyOfMembersBehindALongQueue(t *testing.T) {
	var queued atomic.Bool
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }}
	o.Link = func(from, to int) kvtest.Link {
		if from != 0 || !queued.Load() {
			return kvtest.Link{}
		}
		return kvtest.Link{Delay: 2500 * time.Millisecond}
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		queued.Store(true)
		sim.WaitUntil(c, time.Minute, "the answers of a majority", func() bool {
			err := c.Node(0).DB().AbortChange(c.T.Context())
			return !errors.Is(err, kvstore.ErrUnavailable)
		})
	})
}
