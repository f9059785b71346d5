//go:build system || invariants

package integration_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimHeadlines checks the first problem at each member, 10, 40 and 120 s into a fault.
func TestSimHeadlines(t *testing.T) {
	const (
		cutOff   = "^this node reaches no majority, and may be the one that is cut off"
		oneDown  = "^n0 does not answer; the cluster is available"
		oneHangs = "^n0 rejects writes$"
		twoHang  = "^no key has a quorum, because n0 and n1 reject writes$"
	)
	for name, test := range map[string]struct {
		fault     func(*kvtest.Cluster)
		headlines [3]string
		// Each member's advice must match says, and must not match omits.
		says, omits string
	}{
		"cut off": {func(c *kvtest.Cluster) { c.Partition([]int{0}, []int{1, 2}) },
			[3]string{cutOff, oneDown, oneDown}, "process(es)? and the network", "^the cluster cannot"},
		"a hanging disk": {func(c *kvtest.Cluster) { c.FailDisk(0, kvtest.DiskHung) },
			[3]string{oneHangs, oneHangs, oneHangs}, "its disk hangs", "no answer|firewall"},
		"two hanging disks": {func(c *kvtest.Cluster) {
			c.FailDisk(0, kvtest.DiskHung)
			c.FailDisk(1, kvtest.DiskHung)
		}, [3]string{twoHang, twoHang, twoHang}, "its disk hangs", "Recover|firewall"},
		"two stopped nodes": {func(c *kvtest.Cluster) {
			c.Crash(0)
			c.Crash(1)
		}, [3]string{2: cutOff}, "start each|make sure that they have stopped", "^the cluster cannot"},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Settle()
				var writer sync.WaitGroup
				defer writer.Wait()
				writing, stop := context.WithCancel(c.T.Context())
				defer stop()
				writer.Go(func() {
					for ; writing.Err() == nil; time.Sleep(200 * time.Millisecond) {
						_, _ = c.Node(2).DB().Put(writing, "k", nil)
					}
				})
				time.Sleep(time.Minute)
				test.fault(c)
				began := c.Now()
				for _, after := range []time.Duration{10 * time.Second, 40 * time.Second, 120 * time.Second} {
					time.Sleep(began + after - c.Now())
					for _, n := range c.Running() {
						s := sim.Status(c, n.Index)
						require.NotEmpty(c.T, s.Problems, "%s after %v", n.ID(), after)
						require.Regexp(c.T, test.headlines[n.Index], s.Problems[0].Summary, "%s after %v", n.ID(), after)
						require.Regexp(c.T, test.says, s.Advice, "%s after %v", n.ID(), after)
						require.NotRegexp(c.T, test.omits, s.Advice, "%s after %v", n.ID(), after)
					}
				}
			})
		})
	}
}
