//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"example.com/kvstore"
	simtest "example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimVersionsBesideLostBallots makes causal writes with every version that a call has returned, on keys of which
// one owner holds a ballot that has failed. No write may remove a value that its caller has not seen.
func TestSimVersionsBesideLostBallots(t *testing.T) {
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		simtest.Run(t, seed, &kvtest.Options{Nodes: 3}, func(c *kvtest.Cluster) {
			random := rand.New(rand.NewPCG(seed, 0))
			for i := range 30 {
				c.Settle()
				w := versionUser{Cluster: c, random: random, key: fmt.Sprint("key", i)}
				w.writeAroundLostBallot()
			}
			c.Check()
		})
	})
}

// A versionUser calls one key, and collects the versions that it gets.
type versionUser struct {
	*kvtest.Cluster
	random   *rand.Rand
	key      string
	written  int
	versions []kvstore.Version
}

func (w *versionUser) writeAroundLostBallot() {
	lone := w.random.IntN(3)
	w.put(lone, kvstore.Version{})
	w.versions = nil
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	// The history records the outcome of this call, as of all others.
	_, _ = w.Node(lone).Update(ctx, w.key, func(kvstore.Item) ([]byte, error) {
		w.Partition([]int{lone})
		return w.newValue(), nil
	})
	for range w.random.IntN(3) {
		w.call((lone + 1 + w.random.IntN(2)) % 3)
	}
	w.Heal()
	w.call(lone)
	for range 1 + w.random.IntN(3) {
		w.call(w.random.IntN(3))
	}
}

func (w *versionUser) call(node int) {
	switch choice := w.random.IntN(6); {
	case choice == 0:
		w.get(node)
	case choice == 1 || len(w.versions) == 0:
		w.put(node, kvstore.Version{})
	case choice == 2:
		w.put(node, w.versions[w.random.IntN(len(w.versions))])
	default:
		w.put(node, w.versions[len(w.versions)-1])
	}
}

func (w *versionUser) get(node int) {
	it, err := w.Node(node).Get(context.Background(), w.key)
	if err != nil {
		return
	}
	w.versions = append(w.versions, it.Version)
	for _, sibling := range it.Siblings() {
		w.versions = append(w.versions, sibling.Version)
	}
}

func (w *versionUser) put(node int, replaces kvstore.Version) {
	version, err := w.Node(node).Put(context.Background(), w.key, w.newValue(), kvstore.Replaces(replaces))
	if err == nil {
		w.versions = append(w.versions, version)
	}
}

func (w *versionUser) newValue() []byte {
	w.written++
	return fmt.Append(nil, w.key, "-", w.written)
}
