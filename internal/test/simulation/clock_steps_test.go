//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	simtest "example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimClockSteps steps all clocks past the expiry of some keys: together, one after the other, or while a node is
// suspended. Once a call has found a key expired, no later call may find it.
func TestSimClockSteps(t *testing.T) {
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		simtest.Run(t, seed, &kvtest.Options{Nodes: 3 + 2*random.IntN(2)}, func(c *kvtest.Cluster) {
			s := clockStepper{Cluster: c, random: random}
			for round := range 6 {
				c.Settle()
				time.Sleep(6*time.Second + s.upTo(time.Second))
				keys := s.writeExpiringKeys(round)
				s.offset += time.Minute + s.upTo(time.Hour)
				steps := []func(){s.stepTogether, s.stepInTurn, s.stepBesideSuspendedNode}
				steps[round%len(steps)]()
				s.lookFromAllNodes(keys)
			}
		})
	})
}

// A clockStepper moves all clocks of a cluster to the same offset.
type clockStepper struct {
	*kvtest.Cluster
	random *rand.Rand
	offset time.Duration
}

func (s *clockStepper) upTo(limit time.Duration) time.Duration {
	return time.Duration(s.random.Int64N(int64(limit)))
}

func (s *clockStepper) stepTogether() {
	for node := range s.Nodes() {
		s.Skew(node, s.offset)
	}
}

// stepInTurn leaves the first nodes time to conclude that their clocks are wrong.
func (s *clockStepper) stepInTurn() {
	gap := s.upTo(2 * time.Second)
	order := s.random.Perm(len(s.Nodes()))
	for _, node := range order[:len(order)/2] {
		s.Skew(node, s.offset)
		time.Sleep(gap)
	}
	s.stepTogether()
}

// stepBesideSuspendedNode lets one node miss what the others learn. To a node that resumes, a suspension looks the
// same: its wall clock has outrun its monotonic clock, and its readings of the other clocks still seem recent.
func (s *clockStepper) stepBesideSuspendedNode() {
	suspension := s.upTo(3 * time.Second)
	s.Freeze(s.random.IntN(len(s.Nodes())), suspension)
	s.stepTogether()
	time.Sleep(max(0, suspension-s.upTo(50*time.Millisecond)))
}

func (s *clockStepper) writeExpiringKeys(round int) (keys []string) {
	ctx := context.Background()
	db := s.Node(0).DB()
	ttl := kvstore.TTL(30 * time.Second)
	for i, kind := range []kvstore.PutOption{kvstore.Quorum, kvstore.Strong, kvstore.Replaces(kvstore.Version{})} {
		key := fmt.Sprint("key", round, "-", i)
		_, err := db.Put(ctx, key, []byte("value"), ttl, kind)
		require.NoError(s.T, err)
		keys = append(keys, key)
	}
	counter := fmt.Sprint("counter", round)
	require.NoError(s.T, db.Counter(counter).Add(ctx, 1, ttl))
	return append(keys, counter)
}

func (s *clockStepper) lookFromAllNodes(keys []string) {
	var callers sync.WaitGroup
	expired := make([]atomic.Bool, len(keys))
	for _, node := range s.Nodes() {
		random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
		callers.Go(func() {
			for pause := time.Millisecond; pause < 500*time.Millisecond; pause += pause / 4 {
				time.Sleep(pause)
				i := random.IntN(len(keys))
				probe := presenceProbes[random.IntN(len(presenceProbes))]
				wasExpired := expired[i].Load()
				found, err := probe.call(context.Background(), node.DB(), keys[i])
				assert.False(s.T, found && wasExpired, "%s at %s finds %s after its expiry", probe.name, node.ID(), keys[i])
				if !found && (err == nil || errors.Is(err, kvstore.ErrNotFound)) {
					expired[i].Store(true)
				}
			}
		})
	}
	callers.Wait()
	for _, key := range keys {
		_, err := s.Node(0).DB().Get(context.Background(), key)
		require.ErrorIs(s.T, err, kvstore.ErrNotFound, key)
	}
}

// presenceProbes are the calls that tell whether a key has a value, and do not write one.
var presenceProbes = []struct {
	name string
	call func(ctx context.Context, db *kvstore.DB, key string) (found bool, err error)
}{
	{"Get", func(ctx context.Context, db *kvstore.DB, key string) (bool, error) {
		it, err := db.Get(ctx, key)
		return it.Found(), err
	}},
	{"Get Strong", func(ctx context.Context, db *kvstore.DB, key string) (bool, error) {
		it, err := db.Get(ctx, key, kvstore.Strong)
		return it.Found(), err
	}},
	{"GetMany", func(ctx context.Context, db *kvstore.DB, key string) (bool, error) {
		items, err := db.GetMany(ctx, []string{key, "other"})
		return err == nil && items[0].Found(), err
	}},
	{"Scan", func(ctx context.Context, db *kvstore.DB, key string) (bool, error) {
		for it, err := range db.Scan(ctx, kvstore.Prefix(key)) {
			return it.Found(), err
		}
		return false, nil
	}},
	{"Update", func(ctx context.Context, db *kvstore.DB, key string) (bool, error) {
		declined := errors.New("declined")
		it, err := db.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return nil, declined })
		if errors.Is(err, declined) {
			return it.Found(), nil
		}
		return false, err
	}},
}
