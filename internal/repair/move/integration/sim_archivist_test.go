//go:build system || invariants

package integration_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// An archivist is a client that writes many keys, each rarely, so that later writes do not hide a lost write. It
// tracks the expected values itself, because the history does not record the results of its batches and scans.
type archivist struct {
	c     *kvtest.Cluster
	draw  *rand.Rand
	holds map[string]string // "" is deleted; a key is taken out when a write's outcome is unknown
	// weak holds the keys that were written once with One and Sloppy. A nil map disables such writes.
	weak   map[string]string
	next   int
	broken []check.Violation
}

func newArchivist(c *kvtest.Cluster) *archivist {
	return &archivist{c: c, draw: rand.New(rand.NewPCG(c.Seed, 0x1ed6e4)), holds: map[string]string{}}
}

// start runs the archivist in the background until stop is called.
func (a *archivist) start() (stop func()) {
	var working sync.WaitGroup
	var over atomic.Bool
	working.Go(func() {
		for ; !over.Load(); time.Sleep(time.Duration(a.draw.ExpFloat64() * float64(50*time.Millisecond))) {
			switch n, p := a.c.Node(a.draw.IntN(len(a.c.Nodes()))), a.draw.IntN(40); {
			case !n.Runs():
			case p == 0:
				_ = a.scan(n, "K2")
			case p < 12:
				_ = n.Counter(fmt.Sprint("count", p%3)).Add(ctx, 1)
			case p < 24 && a.weak != nil:
				a.next++
				key := fmt.Sprint("weak", a.next)
				if db := n.DB(); db != nil {
					if _, err := db.Put(ctx, key, []byte(key), kvstore.One, kvstore.Sloppy); err == nil && db == n.DB() {
						a.weak[key] = key
					}
				}
			default:
				a.write(n, 3)
			}
		}
	})
	return func() { over.Store(true); working.Wait() }
}

// write puts and deletes some keys in one batch.
func (a *archivist) write(n *kvtest.Node, size int) {
	var b kvstore.Batch
	wrote, known := map[string]string{}, slices.Sorted(maps.Keys(a.holds))
	for range size {
		a.next++
		key, value := fmt.Sprint("cold", a.next), fmt.Sprintf("%0100d", a.next)
		if len(known) > 0 && a.draw.IntN(3) > 0 {
			key = known[a.draw.IntN(len(known))]
		}
		if wrote[key] = value; a.holds[key] != "" && a.draw.IntN(2) == 0 {
			b.Delete(key)
			wrote[key] = ""
		} else {
			b.Put(key, []byte(value))
		}
	}
	db := n.DB()
	err := db.Apply(ctx, &b)
	for key, value := range wrote {
		if kvstore.OutcomeOf(err) == kvstore.Unknown || db != n.DB() {
			delete(a.holds, key)
		} else if err == nil {
			a.holds[key] = value
		}
	}
}

// scan compares a scan at Quorum with what was acknowledged.
func (a *archivist) scan(n *kvtest.Node, rule string) error {
	db, found := n.DB(), map[string]string{}
	for it, err := range db.Scan(ctx) {
		if err != nil {
			return err
		}
		found[it.Key] = string(it.Value)
	}
	for key, want := range a.holds {
		if found[key] != want && db == n.DB() {
			a.broken = append(a.broken, check.Violation{Rule: rule, Op: check.Op{Key: key, Node: n.Index, End: a.c.Now()},
				Why: fmt.Sprintf("a scan has %q, acknowledged was %q", strings.TrimLeft(found[key], "0"), strings.TrimLeft(want, "0"))})
		}
	}
	return nil
}

// violations scans all keys once more and returns every violation found. The cluster must have converged.
func (a *archivist) violations() []check.Violation {
	maps.Copy(a.holds, a.weak)
	sim.WaitUntil(a.c, 10*time.Minute, "a whole scan", func() bool { return a.scan(a.c.Running()[0], "K1") == nil })
	return a.broken
}
