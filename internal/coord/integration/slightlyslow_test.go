//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Strong reads delete an expired value by ballots while puts refill it. The waits of those ballots make healthy owners
// look slow, but a put still needs their answers to learn its outcome.
func TestSimRefillsAfterStrongReadsSucceed(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{MinSync: 2 * time.Millisecond, MaxSync: 8 * time.Millisecond}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		for round := range uint64(200) {
			key := fmt.Sprint("page", round)
			put(t, db(c, 0), key, "old", kvstore.TTL(100*time.Millisecond))
			time.Sleep(200 * time.Millisecond)
			together(24, func(i int) {
				random := rand.New(rand.NewPCG(round, uint64(i)))
				time.Sleep(time.Duration(random.Int64N(int64(20 * time.Millisecond))))
				_, err := db(c, i).Get(ctx, key, kvstore.Strong)
				if errors.Is(err, kvstore.ErrNotFound) {
					_, err = db(c, i).Put(ctx, key, []byte("new"))
				}
				assert.NoError(t, err)
			})
		}
	})
}
