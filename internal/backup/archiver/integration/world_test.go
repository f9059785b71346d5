//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var keys = [][]byte{[]byte("a secret of at least thirty-two bytes")}

// A world is a set of simulated machines that share a bucket. It runs in virtual time.
type world struct {
	*kvtest.Cluster
	*require.Assertions
	ctx    context.Context
	bucket *kvtest.Bucket
	dice   *rand.ChaCha8

	// These settings apply the next time a node starts.
	archive   *kvstore.Archive
	restore   *kvstore.RestoreFrom
	founders  []int
	configure func(i int, o *kvstore.Options)

	model map[string]string // what the cluster has acknowledged
}

func inWorld(t *testing.T, scenario func(w *world)) {
	w := &world{bucket: new(kvtest.Bucket), model: map[string]string{}, dice: rand.NewChaCha8([32]byte{})}
	w.archive = &kvstore.Archive{Bucket: w.bucket, Keys: keys}
	sim.Run(t, 1, &kvtest.Options{Nodes: 12, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.Archive, o.RestoreFrom, o.Partitions, o.Seeds = w.archive, w.restore, 16, nil
		for _, founder := range w.founders {
			o.Seeds = append(o.Seeds, fmt.Sprintf("n%d:1", founder))
		}
		o.Expect = len(o.Seeds)
		if w.configure != nil {
			w.configure(i, o)
		}
	}}, func(c *kvtest.Cluster) {
		w.Cluster, w.Assertions, w.ctx = c, require.New(c.T), c.T.Context()
		scenario(w)
	})
}

func (w *world) start(nodes ...int) {
	w.founders = nodes
	for _, i := range nodes {
		w.Restart(i)
	}
}

func (w *world) found(nodes ...int) {
	w.start(nodes...)
	w.Settle()
}

// foundWithoutUploads forms a cluster whose bucket answers just the listing that it needs for that, and then is away.
func (w *world) foundWithoutUploads(nodes ...int) {
	w.bucket.SetFaults(kvtest.BucketFaults{Full: true})
	w.found(nodes...)
	w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
}

func (w *world) db() *kvstore.DB { return w.Running()[0].DB() }

// loseAll destroys all running machines. Nodes that start afterwards restore from the archive.
func (w *world) loseAll() {
	for _, n := range w.Running() {
		w.Retire(n.Index)
	}
	w.restore = &kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, IfArchived: true}
}

// put writes random values to n keys with the given prefix.
func (w *world) put(prefix string, n, size int) {
	var b kvstore.Batch
	for i := range n {
		key, value := fmt.Sprint(prefix, i), make([]byte, size)
		w.dice.Read(value)
		w.model[key] = string(value)
		b.Put(key, value)
		if b.Len() == 100 || i == n-1 {
			w.NoError(w.db().Apply(w.ctx, &b))
			b.Reset()
		}
	}
}

func (w *world) delete(key string) {
	w.NoError(w.db().Delete(w.ctx, key))
	delete(w.model, key)
}

// purge waits for the tombstone GC horizons to pass all writes, and then compacts every node.
func (w *world) purge() {
	time.Sleep(50 * time.Second)
	for _, n := range w.Running() {
		w.NoError(probe.Compact(n.DB()))
	}
}

// A moment is a point in time between writes, and the expected contents at that time.
type moment struct {
	at    time.Time
	model map[string]string
}

func (w *world) now() moment {
	time.Sleep(10 * time.Millisecond)
	defer time.Sleep(10 * time.Millisecond)
	return moment{time.Now(), maps.Clone(w.model)}
}

func (w *world) status() kvstore.ArchiveStatus {
	s, err := w.db().Status(w.ctx)
	w.NoError(err)
	return s.Archive
}

func (w *world) await(what string, within time.Duration, done func() bool) {
	w.T.Helper()
	for began := time.Now(); !done(); time.Sleep(max(time.Since(began)/10, 100*time.Millisecond)) {
		if time.Since(began) > within {
			w.T.Fatalf("no %s after %v\n%v%s", what, within, w.status(), strings.Join(w.names(""), "\n"))
		}
	}
}

// archived waits until the status reports that the current time can be restored.
func (w *world) archived(within time.Duration) {
	w.T.Helper()
	now := time.Now()
	w.await("archive of the present", within, func() bool { return w.status().RestorableUntil.After(now) })
}

func (w *world) open() *backup.Archive {
	a, err := backup.Open(w.ctx, w.bucket, w.archive.Keys)
	w.NoError(err)
	return a
}

func (w *world) check() backup.Contents {
	found, err := w.open().Check(w.ctx)
	w.NoError(err)
	return found
}

func contents(ctx context.Context, kv kvstore.KV) (map[string]string, error) {
	found := map[string]string{}
	for it, err := range kv.Scan(ctx) {
		if err != nil {
			return nil, err
		}
		found[it.Key] = string(it.Value)
	}
	return found, nil
}

func (w *world) holds(kv kvstore.KV, model map[string]string) {
	found, err := contents(w.ctx, kv)
	w.NoError(err)
	w.True(maps.Equal(model, found), "it has %d keys of %d, or other values", len(found), len(model))
}

// covers checks the archive's contents at each moment, and that its latest state matches the current model.
func (w *world) covers(moments ...moment) {
	a := w.open()
	for _, m := range append(moments, moment{model: w.model}) {
		w.holds(a.At(m.at), m.model)
	}
}

// names returns the sorted object names that contain the given substring.
func (w *world) names(with string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.bucket.Objects())), func(name string) bool { return !strings.Contains(name, with) })
}

func (w *world) size() (bytes int) {
	for _, object := range w.bucket.Objects() {
		bytes += len(object)
	}
	return bytes
}

// whyNotReady waits up to ten seconds for node i to become ready, and returns the error from Ready.
func (w *world) whyNotReady(i int) error {
	ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
	defer cancel()
	return w.Node(i).DB().Ready(ctx)
}

// damage corrupts an object and its duplicates, and returns the common prefix of their names. Duplicates exist
// because an upload that Close interrupted is repeated, even though it may have arrived.
func (w *world) damage(name string) (stem string) {
	stem = strings.Join(strings.Split(name, "-")[:6], "-")
	for _, name := range w.names(stem) {
		w.NoError(w.bucket.Put(w.ctx, name, flipLast(w.bucket.Objects()[name])))
	}
	return stem
}

func flipLast(object []byte) []byte {
	object = slices.Clone(object)
	object[len(object)-1] ^= 1
	return object
}
