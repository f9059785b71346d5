package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/kvtest"
)

// RandomClients is a group of simulated clients that make random calls until Stop is called.
type RandomClients struct {
	C        *kvtest.Cluster
	clients  sync.WaitGroup
	stopping atomic.Bool
	// OK and Failed count the successful and the failed calls, indexed by check.Get, check.Put and check.Delete.
	OK, Failed [3]atomic.Int64
	// Nodes lists the indexes of the nodes that the clients call.
	Nodes []int
	Keys  int
	// First is the ID of the first client. Different groups of clients must use different IDs.
	First int
	// starts counts the calls to Start.
	starts int
	// ThinkTime is the mean pause between a client's calls.
	ThinkTime time.Duration
	// Sloppy makes writes use a sloppy quorum.
	Sloppy bool
	// SingleWriterKeys gives each client a key that only it writes, and others read.
	SingleWriterKeys bool
}

// Start starts n clients. It may be called again after Stop.
func (w *RandomClients) Start(n int) {
	w.stopping.Store(false)
	turn := w.starts
	w.starts++
	for client := w.First; client < w.First+n; client++ {
		w.clients.Go(func() {
			rng := rand.New(rand.NewPCG(w.C.Seed, uint64(turn)<<32|uint64(client)))
			ctx := kvtest.WithClient(ctx, client)
			// With SingleWriterKeys, each client has a key that only it writes. If such a write has an unknown
			// outcome, the client must read the key before writing again, or the linearizability checker would skip
			// the key. A restarted client does not remember its last write, so it treats the outcome as unknown.
			outcomeUnknown := turn > 0
			for i := turn << 16; !w.stopping.Load(); i++ {
				time.Sleep(time.Duration(rng.ExpFloat64() * float64(w.ThinkTime)))
				node := w.C.Node(w.Nodes[rng.IntN(len(w.Nodes))])
				key := fmt.Sprint("key", rng.IntN(w.Keys))
				owner := -1
				if w.SingleWriterKeys && rng.IntN(4) == 0 {
					owner = w.First + rng.IntN(n)
					key = fmt.Sprint("own", owner)
				}
				kind, err := w.makeRandomCall(ctx, rng, node, key, client<<20|i, owner < 0 || (owner == client && !outcomeUnknown))
				if owner == client {
					outcomeUnknown = err != nil && (outcomeUnknown || kvstore.OutcomeOf(err) == kvstore.Unknown)
				}
				if err != nil {
					w.Failed[kind].Add(1)
				} else {
					w.OK[kind].Add(1)
				}
			}
		})
	}
}

func (w *RandomClients) makeRandomCall(
	ctx context.Context, rng *rand.Rand, n *kvtest.Node, key string, id int, writes bool,
) (kind check.Kind, err error) {
	if rng.IntN(4) == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(rng.Int64N(int64(500*time.Millisecond))))
		defer cancel()
	}
	switch p := rng.IntN(100); {
	case p < 45 || !writes:
		kind = check.Get
		if _, err = n.Get(ctx, key); errors.Is(err, kvstore.ErrNotFound) {
			// A missing key counts as a successful read.
			err = nil
		}
	case p < 92:
		kind = check.Put
		var opts []kvstore.PutOption
		if w.Sloppy {
			opts = append(opts, kvstore.Sloppy)
		}
		_, err = n.Put(ctx, key, check.NewTestValue(key, id, 40+rng.IntN(2000)), opts...)
	default:
		kind = check.Delete
		var opts []kvstore.DeleteOption
		if w.Sloppy {
			opts = append(opts, kvstore.Sloppy)
		}
		err = n.Delete(ctx, key, opts...)
	}
	return kind, err
}

// Stop stops the clients and waits for them. It may be called more than once.
func (w *RandomClients) Stop() {
	w.stopping.Store(true)
	w.clients.Wait()
}

// StartCausalClients starts n clients that read a few keys and write them back with the version that they read.
// thinkTime is the mean pause between a client's calls. If withPlainPuts is set, the clients make last-writer-wins
// writes too.
func StartCausalClients(c *kvtest.Cluster, n int, withPlainPuts bool, thinkTime time.Duration) (stop func()) {
	var clients sync.WaitGroup
	over := make(chan struct{})
	for client := range n {
		clients.Go(func() {
			rng := rand.New(rand.NewPCG(c.Seed, uint64(client)))
			ctx := kvtest.WithClient(ctx, client)
			versions := map[string]kvstore.Version{}
			for i := 0; ; i++ {
				select {
				case <-over:
					return
				case <-time.After(time.Duration(rng.ExpFloat64() * float64(thinkTime))):
				}
				node := c.Node(rng.IntN(len(c.Nodes())))
				key := fmt.Sprint("key", rng.IntN(4))
				value := check.NewTestValue(key, client<<20|i, 40+rng.IntN(200))
				switch p := rng.IntN(100); {
				case p < 35:
					if it, err := node.Get(ctx, key); err == nil || errors.Is(err, kvstore.ErrNotFound) {
						versions[key] = it.Version
					}
				case p < 75:
					if v, err := node.Put(ctx, key, value, kvstore.Replaces(versions[key])); err == nil {
						versions[key] = v
					}
				case p < 82:
					_ = node.Delete(ctx, key, kvstore.Replaces(versions[key]))
				case p < 94:
					again := 0
					it, err := node.Update(ctx, key, func(kvstore.Item) ([]byte, error) {
						again++
						return check.NewTestValue(key, client<<20|i|again<<26, 60), nil
					})
					if err == nil {
						versions[key] = it.Version
					}
				case withPlainPuts:
					if v, err := node.Put(ctx, key, value); err == nil {
						versions[key] = v
					}
				}
			}
		})
	}
	return sync.OnceFunc(func() { close(over); clients.Wait() })
}
