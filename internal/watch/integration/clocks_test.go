//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimOneFastClockExpiresNothing: the clock of the watching node leaps beyond a deadline, and is put right.
func TestSimOneFastClockExpiresNothing(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(c, c.Node(1), flags.Key("a"), "1", kvstore.TTL(30*time.Minute))
		f := follow(c, c.Node(0).DB(), flags)
		f.tells(time.Second, "a=1", "caught_up")
		time.Sleep(5 * time.Second)
		c.Skew(0, time.Hour)
		put(c, c.Node(1), flags.Key("b"), "2", kvstore.TTL(30*time.Minute))
		time.Sleep(500 * time.Millisecond) // The node has not compared clocks again yet.
		c.Skew(0, 0)
		time.Sleep(10 * time.Second)
		f.tells(time.Second, "a=1", "caught_up", "b=2")
	})
}

// TestSimClocksAreSetBackUnderAWatch: a key is read while all clocks are fast. Its next value
// must be judged by the right time.
func TestSimClocksAreSetBackUnderAWatch(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		setClocks := func(ahead time.Duration) {
			for i := range c.Nodes() {
				c.Skew(i, ahead)
			}
			time.Sleep(10 * time.Second)
		}
		f := follow(c, c.Node(0).DB(), flags)
		setClocks(time.Hour)
		put(c, c.Node(1), flags.Key("a"), "1")
		f.tells(time.Second, "caught_up", "a=1")
		setClocks(0)
		put(c, c.Node(1), flags.Key("a"), "2", kvstore.TTL(30*time.Minute))
		f.tells(time.Second, "caught_up", "a=1", "a=2")
	})
}
