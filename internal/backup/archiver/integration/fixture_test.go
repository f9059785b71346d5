//go:build system || invariants

package integration_test

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
)

var rewrite = flag.Bool("rewrite", false, "write the fixture anew, which is only for a format that is not released")

const fixture = "../testdata/kva1"

// fixtureTime lies between the two clusters of the fixture.
var fixtureTime = time.Date(2000, 1, 1, 0, 2, 0, 0, time.UTC)

func fixtureValue(i int) string { return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i))) }

// TestFixture reads an archive of the first format, as every later version must. It has a base with blocks, a patch, a
// fold, and a second cluster that was restored from the first.
func TestFixture(t *testing.T) {
	if *rewrite {
		inWorld(t, writeFixture)
	}
	ctx, bucket := t.Context(), kvstore.DirBucket(fixture)
	a, err := backup.Open(ctx, bucket, keys)
	require.NoError(t, err)
	found, err := a.Check(ctx)
	require.NoError(t, err)
	require.Len(t, found.Clusters, 2)

	want := map[string]string{"strong": "once", "expiring": "soon"}
	for i := 1; i < 2000; i++ {
		want[fmt.Sprint("k", i)] = fixtureValue(i)
	}
	got, err := contents(ctx, a.At(fixtureTime))
	require.NoError(t, err)
	require.Equal(t, want, got)

	delete(want, "expiring")
	want["k1"] = "later"
	got, err = restoreAlone(ctx, &kvstore.RestoreFrom{Bucket: bucket, Keys: keys})
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func writeFixture(w *world) {
	put := func(key, value string, option kvstore.PutOption) {
		_, err := w.db().Put(w.ctx, key, []byte(value), option)
		w.NoError(err)
	}
	later := w.archive
	w.archive, w.configure = nil, func(_ int, o *kvstore.Options) { o.Partitions = 1 }
	w.found(0)
	for i := range 2000 {
		put(fmt.Sprint("k", i), fixtureValue(i), nil)
	}
	w.purge()
	w.Stop(0)
	w.archive = later
	w.found(0)
	w.archived(time.Minute)
	put("strong", "once", kvstore.IfAbsent)
	w.archived(time.Minute)
	w.delete("k0")
	w.Crash(0)
	w.found(0)
	put("expiring", "soon", kvstore.TTL(time.Hour))
	time.Sleep(time.Until(fixtureTime) + time.Second)
	w.Stop(0)
	w.loseAll()
	w.found(1)
	put("k1", "later", nil)
	w.Stop(1)
	w.NoError(os.RemoveAll(fixture))
	w.NoError(os.MkdirAll(fixture, 0o755))
	for name, object := range w.bucket.Objects() {
		w.NoError(os.WriteFile(fixture+"/"+name, object, 0o644))
	}
}
