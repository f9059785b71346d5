package client_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Slow functions lose their turn, and their results then wait while other functions run again.
func TestNodeIsNotAvoidedWhileResultsWaitForTheKey(t *testing.T) {
	errDeclined := errors.New("declined")
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		for k, answer := range []error{nil, errDeclined} {
			var calls sync.WaitGroup
			for i := range 4 {
				calls.Go(func() {
					time.Sleep(time.Duration(i) * 10 * time.Millisecond)
					_, err := cl.Update(ctx, key(k), func(it kvstore.Item) ([]byte, error) {
						time.Sleep(900 * time.Millisecond)
						if i > 0 && answer != nil {
							return nil, answer
						}
						return lengthen(it)
					})
					if err != nil {
						assert.ErrorIs(t, err, answer)
					}
				})
			}
			avoided := 0
			for range 100 {
				time.Sleep(50 * time.Millisecond)
				avoided += len(cl.Metrics().Avoided)
			}
			calls.Wait()
			require.Zero(t, avoided, "later functions return %v", answer)
		}
	})
}

func TestNodeThatFailsDuringAFunctionIsAvoided(t *testing.T) {
	for name, fail := range map[string]func(c *kvtest.Cluster, node int){
		"frozen":                 func(c *kvtest.Cluster, node int) { c.Freeze(node, time.Second) },
		"cut off from its peers": func(c *kvtest.Cluster, node int) { c.Partition([]int{node}) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				cl := c.Client(nil)
				var call sync.WaitGroup
				defer call.Wait()
				call.Go(func() {
					_, _ = cl.Update(ctx, "k", func(it kvstore.Item) ([]byte, error) {
						time.Sleep(200 * time.Millisecond)
						return lengthen(it)
					})
				})
				time.Sleep(100 * time.Millisecond)
				fail(c, int(owners(cl.Ring(), "k")[0]))
				avoided := 0
				for range 12 {
					time.Sleep(50 * time.Millisecond)
					avoided += len(cl.Metrics().Avoided)
				}
				c.Heal()
				require.NotZero(t, avoided)
			})
		})
	}
}
