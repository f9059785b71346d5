package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"
)

// This file contains the "sustained" suite, which runs the most common calls for a minute each, on more data than
// fits in a node's memory budget.

const (
	// callTouch renews a random plain value.
	callTouch = "touch"
	// callCount increments a random counter and fetches its new value.
	callCount = "count"
	// callCart adds a random product to a random cart, with a request ID.
	callCart = "cart"

	// For each counter the data has keysPerCounter plain values, and for each cart keysPerCart.
	keysPerCounter = 4
	keysPerCart    = 32

	// cachedSystem is kvstore with a memory budget that holds the data, as etcd's memory map does.
	cachedSystem      = "kvstore-cached"
	cachedMemoryBytes = 1 << 30
	// cacheLoaders is the number of concurrent gets that fill its caches.
	cacheLoaders = 256

	// A cluster has up to maxQuietWait to finish its background work before the next system takes its turn.
	maxQuietWait      = 10 * time.Second
	quietPollInterval = 250 * time.Millisecond
	// The nodes count as idle if together they use less than maxIdleCores of CPU over one quietPollInterval.
	maxIdleCores = 0.1
)

func init() {
	systems[cachedSystem] = system{open: openCached, ours: true}
	s := suite{
		workloads: []workload{
			{name: "put", without: []string{cachedSystem}},
			{name: "get", mix: mix{Gets: 100}, systems: []string{cachedSystem}},
			{name: "half", mix: mix{Gets: 50}, without: []string{cachedSystem}},
			{name: "touch", mix: mix{Call: callTouch}, without: []string{cachedSystem, "etcd"}},
			{name: "count", mix: mix{Call: callCount}, without: []string{cachedSystem}},
			{name: "cart", mix: mix{Call: callCart}, without: []string{cachedSystem, "etcd", "postgres"}},
		},
		systems: []string{"kvstore", "client"},
		warm:    time.Second, time: time.Minute, deadline: 10 * time.Second, cellTimeout: 5 * time.Minute,
		keys: 2_000_000, memoryBytes: 64 << 20, sideBySide: true, measure: (*cluster).measureOnLargeData,
	}
	for _, w := range s.workloads {
		s.pairs = append(s.pairs,
			peerComparison{w.name, "kvstore", releasedSystem},
			peerComparison{w.name, "client", releasedClient})
		if w.Call != callCart {
			s.pairs = append(s.pairs, peerComparison{w.name, "client", "postgres"})
		}
		if w.Call != callCart && w.Call != callTouch {
			s.pairs = append(s.pairs, peerComparison{w.name, "kvstore", "etcd"})
		}
	}
	s.pairs = append(s.pairs, peerComparison{"get", cachedSystem, "etcd"})
	suites["sustained"] = s
}

func openCached(c nodeConfig) (node, error) {
	c.MemoryBytes = cachedMemoryBytes
	return openKV(nil)(c)
}

// A counterFiller is a node that can store many counters at once.
type counterFiller interface {
	putCounters(ctx context.Context, keys []string) error
}

// A cartFiller is a node that can store many carts at once.
type cartFiller interface {
	putCarts(ctx context.Context, keys, products []string) error
}

func counterName(i int) string { return fmt.Sprintf("hits-%011d", i) }

func cartName(i int) string { return fmt.Sprintf("cart-%011d", i) }

func (d *data) counterCount() int { return max(d.keyCount/keysPerCounter, 1) }

func (d *data) cartCount() int { return max(d.keyCount/keysPerCart, 1) }

// measureOnLargeData runs measureSteady on a cluster that holds the data of all workloads.
func (c *cluster) measureOnLargeData(ctx context.Context, o options, w workload) (outcome, error) {
	if !c.hasCollections {
		_, err := runCommand(c.nodes[:1], "fill-collections")
		if err = errors.Join(err, c.fill(w), c.awaitQuiet(ctx)); err != nil {
			return outcome{}, fmt.Errorf("filling: %w", err)
		}
		if c.nodes[0].config.System == cachedSystem {
			if _, err := runCommand(c.nodes[:1], "load-caches"); err != nil {
				return outcome{}, fmt.Errorf("loading the caches: %w", err)
			}
		}
		c.hasCollections = true
	}
	if err := c.loadIntoPageCache(); err != nil {
		return outcome{}, err
	}
	r, err := c.measureSteady(ctx, o, w)
	if err != nil {
		return r, err
	}
	return r, c.awaitQuiet(ctx)
}

// loadIntoPageCache reads all files of the nodes. Some virtual machines evict pages that have been unused for a few
// minutes, as a cluster's are while other systems take their turns.
func (c *cluster) loadIntoPageCache() error {
	return runConcurrently(len(c.nodes), func(i int) error {
		return filepath.WalkDir(c.nodes[i].config.Dir, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				err = readAndDiscard(path)
			}
			// A node may delete a file at any time, and a process with only callers has no directory.
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		})
	})
}

func readAndDiscard(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(io.Discard, f)
	return err
}

// awaitQuiet waits until the cluster uses almost no CPU, or until maxQuietWait has passed.
func (c *cluster) awaitQuiet(ctx context.Context) error {
	var previous time.Duration
	for began := time.Now(); time.Since(began) < maxQuietWait; {
		answers, err := runCommand(c.nodes, "count")
		if err != nil {
			return err
		}
		var used time.Duration
		for _, a := range answers {
			used += a.After.CPU
		}
		if previous > 0 && (used-previous).Seconds() < maxIdleCores*quietPollInterval.Seconds() {
			return nil
		}
		previous = used
		if err := sleepUntil(ctx, time.Now().Add(quietPollInterval)); err != nil {
			return err
		}
	}
	return nil
}

// fillCollections stores the counters and the carts, if the system has them.
func (l load) fillCollections(ctx context.Context) error {
	if counters, ok := l.store.(counterFiller); ok {
		err := fillInBatches(l.counterCount(), fillBatch, counterName, func(_ int, keys []string) error {
			return counters.putCounters(ctx, keys)
		})
		if err != nil {
			return err
		}
	}
	carts, ok := l.store.(cartFiller)
	if !ok {
		return nil
	}
	products := elementsOfSet(productsPerCart)
	return fillInBatches(l.cartCount(), fillBatch, cartName, func(_ int, keys []string) error {
		return carts.putCarts(ctx, keys, products)
	})
}

// loadCaches reads every plain value from all of its replicas, so that the first round finds the caches full.
func (l load) loadCaches(ctx context.Context) error {
	return runConcurrently(cacheLoaders, func(first int) error {
		buf := make([]byte, l.valueBytes)
		for i := first; i < l.keyCount; i += cacheLoaders {
			if err := retry(ctx, func() error { return l.getAndCheck(ctx, l.store, buf, i, allReplicas) }); err != nil {
				return err
			}
		}
		return nil
	})
}

// serviceCaller returns the operation for callTouch, callCount or callCart.
func (l load) serviceCaller() (func(context.Context) error, error) {
	s, isService := l.store.(service)
	counters, hasCounters := l.store.(counterStore)
	hashes, hasHashes := l.store.(hashService)
	switch call := l.Mix.Call; {
	case call == callTouch && isService:
		return func(ctx context.Context) error {
			return s.touch(ctx, l.key(rand.IntN(l.keyCount)))
		}, nil
	case call == callCount && hasCounters:
		return func(ctx context.Context) error {
			_, err := counters.incrementCounter(ctx, counterName(rand.IntN(l.counterCount())))
			return err
		}, nil
	case call == callCart && hasHashes:
		products := elementsOfSet(productsPerCart)
		return func(ctx context.Context) error {
			return addToCart(ctx, hashes, cartName(rand.IntN(l.cartCount())), randomElement(products))
		}, nil
	}
	return nil, fmt.Errorf("this system has no %s", l.Mix.Call)
}
