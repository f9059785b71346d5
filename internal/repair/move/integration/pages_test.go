//go:build system || invariants

package integration_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/transport"
)

const (
	mib = 1 << 20
	// The values of a pageRig add up to 100 MB by default.
	rigKeys, rigValueBytes = 10_000, 10_000
)

// A pageRig runs nodes in virtual time, and watches their large messages. Their files are on a real disk, so that
// they do not count as heap.
type pageRig struct {
	t       *testing.T
	network *transport.Network
	// keys is the number of values that fill writes.
	keys int
	mu   struct {
		sync.Mutex
		linkFreeAt  time.Time
		largestPage int
		sentBytes   map[string]int
		peakHeap    int64
	}
}

func newPageRig(t *testing.T, linkBytesPerSecond int) *pageRig {
	r := &pageRig{t: t, keys: rigKeys}
	r.mu.sentBytes = map[string]int{}
	queue := func(l transport.Link, bytes int) time.Duration {
		if bytes < 64<<10 {
			return 0
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mu.largestPage = max(r.mu.largestPage, bytes)
		r.mu.sentBytes[l.From] += bytes
		r.mu.peakHeap = max(r.mu.peakHeap, liveHeap())
		wait := max(time.Until(r.mu.linkFreeAt), 0) + time.Duration(bytes)*time.Second/time.Duration(linkBytesPerSecond)
		r.mu.linkFreeAt = time.Now().Add(wait)
		return wait
	}
	fate := func(transport.Link, uint64) transport.Fate { return transport.Fate{Delay: 100 * time.Microsecond} }
	r.network = transport.NewNetwork(&transport.NetworkOptions{Fate: fate, Queue: queue})
	return r
}

func liveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// open starts node i with an empty directory.
func (r *pageRig) open(i int, o kvstore.Options) *kvstore.DB {
	o.NodeID = fmt.Sprint("n", i)
	o.Listen = o.NodeID + ":1"
	o.Transport = r.network.Transport(o.NodeID)
	o.Seed = uint64(i + 1)
	o.Partitions = 2
	o.Logger = slog.New(slog.DiscardHandler)
	if i > 0 {
		o.Seeds = []string{"n0:1"}
	}
	db, err := kvstore.Open(r.t.TempDir(), &o)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = db.Close() })
	return db
}

// fill gives the nodes the same values, in tables behind the horizon.
func (r *pageRig) fill(nodes ...*kvstore.DB) {
	now := time.Now()
	for _, db := range nodes {
		require.NoError(r.t, probe.FillEngineWithRandomValues(db, now, r.keys, rigValueBytes))
		require.NoError(r.t, probe.Compact(db))
	}
	_, err := nodes[0].Put(ctx, "first", nil)
	require.NoError(r.t, err)
	time.Sleep(sim.TwoRounds)
}

// awaitSettled waits until db is one of so many members, which all have their data.
func (r *pageRig) awaitSettled(db *kvstore.DB, members int) {
	require.NoError(r.t, db.Ready(ctx))
	require.Eventually(r.t, func() bool {
		s, err := db.Status(ctx)
		return err == nil && len(s.Members) == members && s.Change == nil && (members < 3 || s.AtRisk == 0) && db.Metrics().Incomplete == 0
	}, 5*time.Minute, time.Second)
}

// requireValues checks that db, the only running node, has all values.
func (r *pageRig) requireValues(db *kvstore.DB) {
	noise := rand.NewChaCha8([32]byte{})
	want := make([]byte, rigValueBytes)
	for i := range r.keys {
		_, _ = noise.Read(want)
		item, err := db.Get(ctx, fmt.Sprintf("key-%012d", i), kvstore.One)
		require.NoError(r.t, err)
		require.Equal(r.t, want, item.Value)
	}
}

// TestPagesFitMemoryAndLink measures the largest page of a join, and how much the heap of both nodes grows. A page
// is about half as large as requested.
func TestPagesFitMemoryAndLink(t *testing.T) {
	effort.SkipInQuickRun(t)
	const fast, gigabit = 2_000_000_000, 125_000_000
	// Small pages have a window of 12 MiB, which a slow link fills. The source, the link and the
	// receiver each have a buffer for a page, and scheduling decides how many are live at once.
	const fullWindow = 3 * 12 * mib
	for _, test := range []struct {
		name                     string
		source, receiver, rate   int64
		link                     int
		minPage, maxPage, growth int
	}{
		{"both large", 1024 * mib, 1024 * mib, 200 * mib, fast, 3 * mib, 12 * mib, 128 * mib},
		{"both small", 16 * mib, 16 * mib, 200 * mib, fast, 0, 768 << 10, 12 * mib},
		{"small source", 16 * mib, 1024 * mib, 200 * mib, fast, 0, 768 << 10, 16 * mib},
		{"medium receiver", 1024 * mib, 256 * mib, 200 * mib, fast, mib, 3 * mib, 32 * mib},
		{"slow link", 1024 * mib, 1024 * mib, 0, gigabit, 0, 768 << 10, fullWindow},
		{"limited rate", 1024 * mib, 1024 * mib, 10 * mib, fast, 0, 768 << 10, 24 * mib},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newPageRig(t, test.link)
				source := r.open(0, kvstore.Options{MemoryBytes: test.source})
				r.awaitSettled(source, 1)
				r.fill(source)
				runtime.GC() // The first collection does not empty pools.
				before := liveHeap()
				receiver := r.open(1, kvstore.Options{MemoryBytes: test.receiver, MoveBytesPerSecond: test.rate})
				r.awaitSettled(receiver, 2)
				require.NoError(t, source.Close())
				r.requireValues(receiver)

				r.mu.Lock()
				defer r.mu.Unlock()
				t.Logf("largest page %d kB, heap grew by %d kB", r.mu.largestPage>>10, (r.mu.peakHeap-before)>>10)
				require.Greater(t, r.mu.largestPage, test.minPage)
				require.Less(t, r.mu.largestPage, test.maxPage+1024)
				require.Less(t, r.mu.peakHeap-before, int64(test.growth))
			})
		})
	}
}

func TestSourcesOfARebuildTakeTurns(t *testing.T) {
	effort.SkipInQuickRun(t)
	synctest.Test(t, func(t *testing.T) {
		r := newPageRig(t, 2_000_000_000)
		o := kvstore.Options{MemoryBytes: 256 * mib}
		var nodes []*kvstore.DB
		for i := range 3 {
			nodes = append(nodes, r.open(i, o))
			r.awaitSettled(nodes[i], i+1)
		}
		r.fill(nodes...)
		require.NoError(t, nodes[2].Close())
		time.Sleep(20 * time.Second)
		rebuilt := r.open(2, o)
		r.awaitSettled(rebuilt, 3)
		require.NoError(t, nodes[0].Close())
		require.NoError(t, nodes[1].Close())
		r.requireValues(rebuilt)

		r.mu.Lock()
		defer r.mu.Unlock()
		const all = rigKeys * rigValueBytes
		require.Greater(t, min(r.mu.sentBytes["n0"], r.mu.sentBytes["n1"]), all/3)
		require.Less(t, r.mu.sentBytes["n0"]+r.mu.sentBytes["n1"], all*11/10)
	})
}
