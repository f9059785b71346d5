//go:build system || invariants

package integration_test

import (
	"cmp"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
)

// These tests measure real nodes in one process, with a directory as their bucket. DESIGN.md of package archive has
// the commands.
var (
	putTime   = flag.Duration("puts", 0, "how long each run of TestFiguresOfPuts lasts")
	megabytes = flag.Int("megabytes", 0, "the keys and values of TestFiguresOfRestores")
	fromNodes = flag.Int("from", 3, "the nodes that write them")
	intoNodes = flag.Int("into", 5, "the nodes that restore them")
)

// A record has a key of 16 bytes and a value of 100, half of which is random.
const recordBytes = 116

func record(i int) (string, []byte) {
	value, dice := make([]byte, 100), rand.NewPCG(uint64(i), 0)
	for at := 0; at < 50; at += 8 {
		binary.LittleEndian.PutUint64(value[at:], dice.Uint64())
	}
	clear(value[50:])
	return keyOf(i), value
}

func keyOf(i int) string { return "key" + strconv.FormatInt(1e12+int64(i), 10) }

// A rack is the directories and addresses of some nodes.
type rack struct {
	dir   string
	seeds []string
	nodes []*kvstore.DB
}

func newRack(t *testing.T, nodes int) *rack {
	r := &rack{dir: t.TempDir()}
	for range nodes {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer l.Close()
		r.seeds = append(r.seeds, l.Addr().String())
	}
	return r
}

func (r *rack) open(t *testing.T, o kvstore.Options) *rack {
	o.Seeds, o.Expect, r.nodes = r.seeds, len(r.seeds), nil
	for i, addr := range r.seeds {
		o.Listen = addr
		db, err := kvstore.Open(filepath.Join(r.dir, fmt.Sprint(i)), &o)
		require.NoError(t, err)
		r.nodes = append(r.nodes, db)
	}
	for _, db := range r.nodes {
		require.NoError(t, db.Ready(t.Context()))
	}
	return r
}

func (r *rack) close(t *testing.T) {
	for _, db := range r.nodes {
		require.NoError(t, db.Close())
	}
}

func (r *rack) remove(t *testing.T) {
	r.close(t)
	require.NoError(t, os.RemoveAll(r.dir))
	syscall.Sync()
}

func (r *rack) status(t *testing.T) kvstore.ArchiveStatus {
	s, err := r.nodes[0].Status(t.Context())
	require.NoError(t, err)
	return s.Archive
}

func (r *rack) awaitArchive(t *testing.T) {
	now := time.Now()
	require.Eventually(t, func() bool { return r.status(t).RestorableUntil.After(now) }, time.Hour, 200*time.Millisecond)
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func liveHeap() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func TestFiguresOfPuts(t *testing.T) {
	if *putTime == 0 {
		t.Skip("a measurement; give -puts")
	}
	for _, archives := range []bool{false, true, true, false} {
		var o kvstore.Options
		r := newRack(t, 3)
		if archives {
			o.Archive = &kvstore.Archive{Bucket: kvstore.DirBucket(filepath.Join(r.dir, "archive")), Keys: keys}
		}
		runtime.GC()
		r.open(t, o)
		var callers sync.WaitGroup
		var puts atomic.Int64
		took, end, cpu := make([][]time.Duration, 64), time.Now().Add(*putTime), cpuTime()
		for c := range took {
			callers.Go(func() {
				for began := time.Now(); began.Before(end); began = time.Now() {
					key, value := record(rand.IntN(1_000_000))
					if _, err := r.nodes[c%3].Put(context.Background(), key, value); err != nil {
						t.Error(err)
						return
					}
					if puts.Add(1)%16 == 0 {
						took[c] = append(took[c], time.Since(began))
					}
				}
			})
		}
		var heap uint64
		var behind time.Duration
		for tick := time.Tick(330 * time.Millisecond); time.Now().Before(end); <-tick {
			heap, behind = max(heap, liveHeap()), max(behind, r.status(t).Behind)
		}
		callers.Wait()
		all := slices.Sorted(slices.Values(slices.Concat(took...)))
		t.Logf("archive %-5v: %.0f puts/s, %v of CPU each, p99 %v, at most %v behind, live heap %d MiB a node", archives, float64(puts.Load())/putTime.Seconds(),
			(cpuTime()-cpu)/time.Duration(puts.Load()), all[len(all)*99/100], behind.Round(time.Millisecond), heap/3>>20)
		r.remove(t)
	}
}

// TestFiguresOfRestores restores an archive just after a bulk load, when most of it is tails, and then one of bases.
func TestFiguresOfRestores(t *testing.T) {
	if *megabytes == 0 {
		t.Skip("a measurement; give -megabytes")
	}
	const batch = 1000
	records, tails, bases := *megabytes*(1_000_000/recordBytes)/batch*batch, t.TempDir(), t.TempDir()
	o := kvstore.Options{Archive: &kvstore.Archive{Bucket: kvstore.DirBucket(tails), Keys: keys}}
	r := newRack(t, *fromNodes).open(t, o)
	var callers sync.WaitGroup
	for c := range 4 {
		callers.Go(func() {
			var b kvstore.Batch
			for first := c * batch; first < records; first += 4 * batch {
				b.Reset()
				for i := range batch {
					b.Put(record(first + i))
				}
				for err := error(kvstore.ErrOverloaded); kvstore.Retryable(err); {
					err = r.nodes[c%len(r.nodes)].Apply(t.Context(), &b) // the restore shows any other error
				}
			}
		})
	}
	callers.Wait()
	r.awaitArchive(t)
	t.Log("loaded, with gaps:", len(r.status(t).Gaps))
	r.close(t)
	o.Archive.Bucket = kvstore.DirBucket(bases)
	r.open(t, o).awaitArchive(t)
	var tables uint64
	for _, db := range r.nodes {
		require.NoError(t, probe.Flush(db))
		tables += db.Metrics().Engine.TableBytes
	}
	t.Logf("one replica has %d MB of tables", tables/uint64(min(*fromNodes, 3))/1e6)
	r.remove(t)
	t.Run("after the load", func(t *testing.T) { measureRestore(t, tails, records) })
	t.Run("from bases", func(t *testing.T) { measureRestore(t, bases, records) })
}

// TestFiguresOfLargeRestores has one node archive records that were written straight into its tables, which takes a
// fraction of the time of a load.
func TestFiguresOfLargeRestores(t *testing.T) {
	if *megabytes == 0 {
		t.Skip("a measurement; give -megabytes")
	}
	records, bases := *megabytes*(1_000_000/recordBytes), t.TempDir()
	r := newRack(t, 1).open(t, kvstore.Options{})
	version, err := r.nodes[0].Put(t.Context(), "clock", nil)
	require.NoError(t, err)
	r.close(t)
	type place struct {
		token uint64
		i     int
	}
	shares := make([][]place, 1<<14)
	for i := range records {
		token := ring.Token(keyOf(i))
		shares[token>>50] = append(shares[token>>50], place{token, i})
	}
	tree, err := lsm.Open(probe.DataDir(filepath.Join(r.dir, "0")), nil)
	require.NoError(t, err)
	require.NoError(t, tree.Ingest(func(yield func(lsm.Record) bool) {
		for _, share := range shares {
			slices.SortFunc(share, func(a, b place) int { return cmp.Or(cmp.Compare(a.token, b.token), a.i-b.i) })
			for _, p := range share {
				key, value := record(p.i)
				dot := version.Clock().Max()
				dot.Stamp -= uint64(p.i) << 8
				if !yield(lsm.Record{Token: p.token, Key: []byte(key), Value: value, Kind: lsm.Value, Min: dot, Max: dot}) {
					return
				}
			}
		}
	}))
	require.NoError(t, tree.Close())
	r.open(t, kvstore.Options{Archive: &kvstore.Archive{Bucket: kvstore.DirBucket(bases), Keys: keys}}).awaitArchive(t)
	t.Logf("one replica has %d MB of tables", r.nodes[0].Metrics().Engine.TableBytes/1e6)
	r.remove(t)
	measureRestore(t, bases, records)
}

// A countingBucket counts what a reader asks for.
type countingBucket struct {
	kvstore.Bucket
	requests, bytes atomic.Int64
}

func (b *countingBucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	b.requests.Add(1)
	b.bytes.Add(int64(length))
	return b.Bucket.Get(ctx, name, offset, length)
}

// List counts as S3 would, which gives a thousand names at a time.
func (b *countingBucket) List(ctx context.Context, after string) ([]string, error) {
	names, err := b.Bucket.List(ctx, after)
	b.requests.Add(int64(1 + len(names)/1000))
	return names, err
}

func measureRestore(t *testing.T, dir string, records int) {
	bucket, size := &countingBucket{Bucket: kvstore.DirBucket(dir)}, int64(0)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		info, err := e.Info()
		require.NoError(t, err)
		size += info.Size()
	}
	expect := func(kv kvstore.KV, i int) {
		key, value := record(i)
		it, err := kv.Get(t.Context(), key)
		require.NoError(t, err)
		require.Equal(t, value, it.Value)
	}
	a, err := backup.Open(t.Context(), bucket, keys)
	require.NoError(t, err)
	expect(a.At(time.Time{}), 7)
	t.Logf("the archive has %d MB; one key takes %d requests and %.1f MB", size/1e6, bucket.requests.Load(), float64(bucket.bytes.Load())/1e6)

	began, cpu := time.Now(), cpuTime()
	r := newRack(t, *intoNodes).open(t, kvstore.Options{RestoreFrom: &kvstore.RestoreFrom{Bucket: bucket, Keys: keys}})
	defer r.remove(t)
	took, loaded := time.Since(began), float64(records)*recordBytes*float64(min(*intoNodes, 3))/1e6
	t.Logf("%d nodes are ready after %v: %.0f MB/s each, and %.0f MB for a second of CPU", *intoNodes, took.Round(time.Millisecond),
		loaded/float64(*intoNodes)/took.Seconds(), loaded/(cpuTime()-cpu).Seconds())
	for range 2000 {
		expect(r.nodes[0], rand.IntN(records))
	}
}
