//go:build system || invariants

package integration_test

import (
	"cmp"
	"flag"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/report"
	"example.com/kvstore/vclock"
)

var reportKeys = flag.Int("report-keys", 0, "run TestReportAccuracy in real time with this many keys")

var randomBytes = func() []byte {
	b := make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

var zeroBytes = make([]byte, 512<<10)

// mixedRecord returns record i of a data set in which each prefix but "user/" has about a twentieth of the bytes.
func mixedRecord(i int) (prefix report.Text, key string, value []byte) {
	name := strconv.Itoa(i)
	random := randomBytes[i%(1<<20)*61%(1<<20):]
	switch {
	case i%100_000 == 3:
		return "blob/", "blob/" + name, random[:len(zeroBytes)]
	case i%100_000 == 4:
		return "zeros/", "zeros/" + name, zeroBytes
	case i%20 == 0:
		return "huge/", kvstore.Group("huge/group").Key(name), random[:60]
	case i%20 == 1:
		return "groups/", kvstore.Group("groups/" + strconv.Itoa(i/4000)).Key(name), random[:60]
	case i%20 == 2:
		return "cache:", "cache:" + name, random[:90]
	}
	return "user/", "user/" + name, random[:80]
}

// A dataSet returns its record i, and the prefix under which the record counts.
type dataSet func(i int) (prefix report.Text, key string, value []byte)

// openFilled returns a node with the given number of records, and their sizes by prefix. To save time, it
// writes most of them straight into two runs of tables.
func openFilled(t *testing.T, record dataSet, keys int, o *kvstore.Options) (*kvstore.DB, map[report.Text]report.Size) {
	type entry struct {
		token  uint64
		number int
	}
	entries := make([]entry, keys)
	sizes := map[report.Text]report.Size{}
	for i := range keys {
		prefix, key, value := record(i)
		entries[i] = entry{lsm.Token([]byte(key)), i}
		size := sizes[prefix]
		sizes[prefix] = report.Size{Keys: size.Keys + 1, Bytes: size.Bytes + int64(len(key)+len(value))}
	}
	keyOf := func(e entry) string {
		_, key, _ := record(e.number)
		return key
	}
	dir := t.TempDir()
	open := func() *kvstore.DB {
		db := must(kvstore.Open(dir, o))
		require.NoError(t, db.Ready(t.Context()))
		return db
	}
	require.NoError(t, open().Close())
	tree := must(lsm.Open(filepath.Join(dir, "data"), &lsm.Options{Horizon: func(uint64) vclock.Dot { return vclock.Dot{} }}))
	dot := vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-time.Hour)), Actor: 1 << 40}
	ingested := keys - keys/100
	for _, run := range [][]entry{entries[:keys/10*9], entries[keys/10*9 : ingested]} {
		slices.SortFunc(run, func(a, b entry) int {
			if a.token == b.token {
				return cmp.Compare(keyOf(a), keyOf(b))
			}
			return cmp.Compare(a.token, b.token)
		})
		require.NoError(t, tree.Ingest(func(yield func(lsm.Record) bool) {
			for _, e := range run {
				_, key, value := record(e.number)
				if !yield(lsm.Record{Token: e.token, Key: []byte(key), Min: dot, Max: dot, Kind: lsm.Value, Value: value}) {
					return
				}
			}
		}))
	}
	require.NoError(t, tree.Close())
	db := open()
	for chunk := range slices.Chunk(entries[ingested:], kvstore.MaxBatch) {
		var batch kvstore.Batch
		for _, e := range chunk {
			_, key, value := record(e.number)
			batch.Put(key, value)
		}
		require.NoError(t, db.Apply(t.Context(), &batch))
	}
	return db, sizes
}

// TestReportAccuracy compares Usage and HotKeys with the truth. With -v and -report-keys it also measures their time.
func TestReportAccuracy(t *testing.T) {
	if *reportKeys > 0 {
		checkAccuracy(t, *reportKeys, nil)
		checkHotKey(t, *reportKeys)
		return
	}
	// In simulated time, the sample does not depend on the machine's load. A slow disk keeps the sample small.
	synctest.Test(t, func(t *testing.T) {
		var readDelay atomic.Int64
		readDelay.Store(int64(100 * time.Microsecond))
		o := &kvstore.Options{FS: vfs.OS}
		sim.DelayTableReads(o, &readDelay)
		checkAccuracy(t, 500_000, o)
	})
}

func checkAccuracy(t *testing.T, keys int, o *kvstore.Options) {
	db, sizes := openFilled(t, mixedRecord, keys, o)
	defer db.Close()
	for _, exact := range []bool{false, true} {
		began := time.Now()
		u := must(db.Usage(t.Context(), &report.UsageOptions{Exact: exact}))
		t.Logf("usage of %d keys: %v, full scan %v, exact %v", keys, time.Since(began), exact, u.Exact)
		assert.Len(t, u.Prefixes, len(sizes))
		assert.EqualValues(t, "huge/group", u.Largest[slices.IndexFunc(u.Largest, isGroup)].Group)
		compare := func(name report.Text, want, got report.Size) {
			if u.Exact {
				assert.Equal(t, want, got, name)
				return
			}
			t.Logf("  %-12s keys %+5.1f%%, bytes %+5.1f%%", name,
				100*float64(got.Keys-want.Keys)/float64(want.Keys), 100*float64(got.Bytes-want.Bytes)/float64(want.Bytes))
			assert.InEpsilon(t, want.Keys, got.Keys, 0.1, name)
			assert.InEpsilon(t, want.Bytes, got.Bytes, 0.1, name)
		}
		for _, p := range u.Prefixes {
			compare(p.Prefix, sizes[p.Prefix], p.Size)
		}
		compare("huge/group", sizes["huge/"], u.Largest[slices.IndexFunc(u.Largest, isGroup)].Size)
	}
}

// On disk, the few large values of this test take as much space as an ordinary block.
func TestUsageOfCompressibleValuesOnSlowMachine(t *testing.T) {
	padded := slices.Concat(randomBytes[:3500], zeroBytes[:200<<10])
	record := func(i int) (report.Text, string, []byte) {
		name := strconv.Itoa(i)
		random := randomBytes[i*251%(1<<20):][:250]
		switch {
		case i%15_000 == 3:
			return "padded/", "padded/" + name, padded
		case i%20 == 0:
			return "groups/", kvstore.Group("groups/" + strconv.Itoa(i/2000)).Key(name), random
		}
		return "user/", "user/" + name, random
	}
	synctest.Test(t, func(t *testing.T) {
		var readDelay atomic.Int64
		o := &kvstore.Options{FS: vfs.OS}
		sim.DelayTableReads(o, &readDelay)
		db, sizes := openFilled(t, record, 120_000, o)
		defer db.Close()
		readDelay.Store(int64(time.Millisecond))
		began := time.Now()
		u := must(db.Usage(t.Context(), nil))
		assert.Less(t, time.Since(began), 3*time.Second)
		assert.False(t, u.Exact)
		assert.Len(t, u.Prefixes, len(sizes))
		for _, p := range u.Prefixes {
			assert.InEpsilon(t, sizes[p.Prefix].Bytes, p.Bytes, 0.1, p.Prefix)
		}
		assert.InEpsilon(t, 100, u.Largest[slices.IndexFunc(u.Largest, isGroup)].Keys, 0.1)
	})
}

func isGroup(n report.NamedSize) bool { return n.Kind == report.Group }

// checkHotKey reads each key once, and one key in 1% of the calls. Counting does not depend on the stored data, so
// it uses an empty node.
func checkHotKey(t *testing.T, keys int) {
	opened := time.Now()
	db := must(kvstore.Open("", nil))
	defer db.Close()
	require.NoError(t, db.Ready(t.Context()))
	for i := range keys {
		key := "hot"
		if i%100 != 0 {
			key = strconv.Itoa(i)
		}
		_, _ = db.Get(t.Context(), key)
	}
	began := time.Now()
	rows := must(db.HotKeys(t.Context())).Rows
	rate := float64(keys) / 100 / max(began.Sub(opened).Seconds(), 1)
	t.Logf("top: %v; first %q with %.0f reads/s (truly %.0f), second with %.0f",
		time.Since(began), rows[0].Key, rows[0].ReadsPerSecond, rate, rows[1].ReadsPerSecond)
	require.EqualValues(t, "hot", rows[0].Key)
}
