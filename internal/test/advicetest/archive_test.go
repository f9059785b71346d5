//go:build system || invariants

package advicetest

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

var keys, otherKeys = [][]byte{[]byte("a secret of at least thirty-two bytes")}, [][]byte{[]byte("another secret of thirty-two bytes")}

func (w *world) archiveTo(b kvstore.Bucket) {
	w.setAll(func(o *kvstore.Options) { o.Archive = &kvstore.Archive{Bucket: b, Keys: keys} })
}

func (w *world) restoreFrom(r kvstore.RestoreFrom) {
	w.setAll(func(o *kvstore.Options) { o.RestoreFrom = &r })
}

// asUTF16File returns ASCII text in UTF-16LE, with a byte order mark.
func asUTF16File(text []byte) []byte {
	file := []byte{0xff, 0xfe}
	for _, c := range text {
		file = append(file, c, 0)
	}
	return file
}

// formArchived forms a cluster whose first writes are in w.bucket.
func (w *world) formArchived(nodes ...int) {
	w.archiveTo(w.bucket)
	w.form(nodes...)
	w.awaitArchive()
}

// end shuts a cluster down cleanly, so that its archive has all writes, and then removes its disks.
func (w *world) end(nodes ...int) {
	w.pauseWriting()
	w.stop(nodes...)
	w.lose(nodes...)
}

// moveArchive gives the nodes an empty bucket.
func (w *world) moveArchive(nodes ...int) {
	w.bucket = new(kvtest.Bucket)
	w.archiveTo(w.bucket)
	w.roll(nodes...)
}

// withArchive opens the archive in b and passes it to call.
func (w *world) withArchive(b kvstore.Bucket, keys [][]byte, call func(*backup.Archive) error) error {
	a, err := backup.Open(w.ctx, b, keys)
	if err != nil {
		return err
	}
	return call(a)
}

func (w *world) check(b kvstore.Bucket, keys [][]byte) error {
	return w.withArchive(b, keys, func(a *backup.Archive) error {
		_, err := a.Check(w.ctx)
		return err
	})
}

func (w *world) compare(b kvstore.Bucket) error {
	return w.withArchive(b, keys, func(a *backup.Archive) error {
		_, err := a.Compare(w.ctx, w.db(), nil)
		return err
	})
}

// planUndo plans an undo of the writes from the given time until a few seconds ago.
func (w *world) planUndo(b kvstore.Bucket, since time.Time) error {
	return w.withArchive(b, keys, func(a *backup.Archive) error {
		_, err := a.PlanUndo(w.ctx, w.db(), since, time.Now().Add(-3*time.Second), kvstore.Prefix("key"))
		return err
	})
}

// objects returns the sorted names in w.bucket that contain the given substring.
func (w *world) objects(part string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.bucket.Objects())), func(name string) bool { return !strings.Contains(name, part) })
}

func takeArchiveAway(w *world) {
	w.formArchived(0)
	w.settings[0].Archive = nil
	w.restart(0)
}

// fork creates two clusters that share an archive. It stops node 0, restores its archive on machine 1, and restarts
// node 0.
func fork(w *world) {
	w.formArchived(0)
	w.writeThrough()
	w.stop(0)
	w.settings[1].Seeds, w.settings[1].RestoreFrom = nil, &kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys}
	w.start(1)
	w.awaitArchive()
	w.start(0)
}

// An unsortedBucket lists each page backwards.
type unsortedBucket struct{ kvstore.Bucket }

func (b unsortedBucket) List(ctx context.Context, after string) ([]string, error) {
	names, err := b.Bucket.List(ctx, after)
	slices.Reverse(names)
	return names, err
}

var archiveRows = []row{
	{
		name: "the bucket lists names out of order",
		cause: func(w *world) {
			w.archiveTo(unsortedBucket{w.bucket})
			w.form(0, 1, 2)
		},
		says:   []string{"to a bucket that sorts them"},
		remedy: func(w *world) { w.moveArchive(0, 1, 2) },
		forAll: true,
	},
	{
		name: "the archive is of a later version",
		cause: func(w *world) {
			w.archiveTo(laterVersion{w.bucket})
			w.form(0)
			w.end(0)
			w.fails(w.check(w.bucket, keys))
			w.archiveTo(w.bucket)
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, IfArchived: true})
			w.moved, w.heard = w.bucket.Objects(), nil
			w.begin(1, 2, 3)
		},
		says: []string{"has a newer format"},
		remedy: func(w *world) {
			w.stop(1, 2, 3)
			w.Equal(w.moved, w.bucket.Objects(), "this version leaves alone what it cannot read")
			w.archiveTo(laterVersion{w.bucket})
			w.restoreFrom(kvstore.RestoreFrom{Bucket: laterVersion{w.bucket}, Keys: keys, IfArchived: true})
			w.start(1, 2, 3)
		},
	},
	{
		name: "the bucket is away",
		cause: func(w *world) {
			w.formArchived(0, 1, 2)
			w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		},
		says:   []string{"credentials and free space"},
		remedy: func(w *world) { w.bucket.SetFaults(kvtest.BucketFaults{}) },
		forAll: true,
	},
	{
		name: "the link to the bucket is thin",
		cause: func(w *world) {
			w.formArchived(0)
			w.bucket.SetFaults(kvtest.BucketFaults{BytesPerSecond: 1000})
			noise := make([]byte, 500<<10)
			_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
			_, err := w.db().Put(w.ctx, "large", noise)
			w.NoError(err)
		},
		says:   []string{"check the link's bandwidth"},
		remedy: func(w *world) { w.bucket.SetFaults(kvtest.BucketFaults{}) },
	},
	{
		name: "writes outpace the link to the bucket",
		cause: func(w *world) {
			w.formArchived(0)
			w.bucket.SetFaults(kvtest.BucketFaults{BytesPerSecond: 100 << 10})
			random := rand.NewChaCha8([32]byte{})
			noise := make([]byte, 500<<10)
			for range 80 {
				_, _ = random.Read(noise)
				_, err := w.db().Put(w.ctx, "large", noise)
				w.NoError(err)
				time.Sleep(time.Second)
			}
		},
		says:   []string{"check their link to the bucket or write less"},
		remedy: func(w *world) { w.bucket.SetFaults(kvtest.BucketFaults{}) },
	},
	{
		name: "the archive's volume is not there",
		cause: func(w *world) {
			w.form(0)
			w.archiveTo(kvstore.DirBucket(filepath.Join(w.T.TempDir(), "volume", "archive")))
			w.restart(0)
		},
		says: []string{"to begin a new archive there, create it"},
		remedy: func(w *world) {
			dir := regexp.MustCompile(`the directory "(.*?)"`).FindStringSubmatch(w.said("create it"))[1]
			w.NoError(os.MkdirAll(dir, 0o755))
		},
	},
	{
		name: "one member keeps no archive",
		cause: func(w *world) {
			w.archiveTo(w.bucket)
			w.settings[2].Archive = nil
			w.form(0, 1, 2)
		},
		says: []string{"it keeps no archive; give all members"},
		remedy: func(w *world) {
			w.archiveTo(w.bucket)
			w.roll(w.culprit("%s: it keeps no archive"))
		},
	},
	{
		name: "one member has another bucket",
		cause: func(w *world) {
			w.archiveTo(w.bucket)
			w.settings[2].Archive.Bucket = new(kvtest.Bucket)
			w.form(0, 1, 2)
		},
		says: []string{"has archived cannot be read here"},
		remedy: func(w *world) {
			w.archiveTo(w.bucket)
			// Both sides complain, and each names the other.
			pair := []int{w.culprit("%s: what "), w.culprit("what %s has archived")}
			w.Contains(pair, 2)
			w.roll(pair...)
		},
	},
	{
		name:  "the archive is taken away by mistake",
		cause: takeArchiveAway,
		says:  []string{"and now keeps none"},
		remedy: func(w *world) {
			w.archiveTo(w.bucket)
			w.restart(0)
		},
	},
	{
		name: "the archive is taken away a second time, on purpose",
		cause: func(w *world) {
			takeArchiveAway(w)
			w.archiveTo(w.bucket)
			w.restart(0)
			w.awaitArchive()
			w.settings[0].Archive = nil
			w.restart(0)
		},
		says:   []string{"restart the node once more"},
		remedy: func(w *world) { w.restart(0) },
	},
	{
		name: "something deletes what is uploaded",
		cause: func(w *world) {
			w.archiveTo(&leakyBucket{Bucket: w.bucket})
			w.form(0)
		},
		says: []string{"see that nothing else deletes there"},
		remedy: func(w *world) {
			w.settings[0].Archive.Bucket.(*leakyBucket).mended.Store(true)
			w.hear("if this fault stays")
			w.moveArchive(0)
		},
	},
	{
		name: "an object is missing, and is put back",
		cause: func(w *world) {
			w.formArchived(0)
			time.Sleep(5 * time.Second)
			w.moved = w.bucket.Objects()
			w.NoError(w.bucket.Delete(w.ctx, w.objects("-tail-")[2]))
			w.restart(0)
		},
		says: []string{"put back what is missing"},
		remedy: func(w *world) {
			for name, object := range w.moved {
				w.NoError(w.bucket.Put(w.ctx, name, object))
			}
		},
	},
	{
		name: "the clocks are put back",
		cause: func(w *world) {
			w.Skew(0, 90*time.Second)
			w.formArchived(0)
			w.Skew(0, 0)
			w.restart(0)
		},
		says:   []string{"since clocks were put back"},
		remedy: func(*world) { time.Sleep(90 * time.Second) },
	},
	{
		name: "an undo reaches back behind a restore",
		cause: func(w *world) {
			w.formArchived(0)
			w.moment = time.Now()
			time.Sleep(10 * time.Second)
			w.end(0)
			w.mayLose(w.moment, time.Now())
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, At: w.moment})
			w.form(1)
			w.forgetRestore(1)
			time.Sleep(5 * time.Second)
			w.fails(w.planUndo(w.bucket, w.moment.Add(5*time.Second)))
		},
		says:   []string{"name another time"},
		remedy: func(w *world) { w.NoError(w.planUndo(w.bucket, w.moment)) },
	},
	{
		name: "a service would come back from another bucket",
		cause: func(w *world) {
			w.restoreFrom(kvstore.RestoreFrom{Bucket: new(kvtest.Bucket), Keys: keys, IfArchived: true})
			w.formArchived(0)
		},
		says: []string{"so the cluster would not come back"},
		remedy: func(w *world) {
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, IfArchived: true})
			w.restart(0)
		},
	},
	{
		name: "the cluster is put back to before a join",
		cause: func(w *world) {
			w.formArchived(0)
			w.moment, w.kept[0] = time.Now(), w.Node(0).Disk().CrashSynced()
			w.join(1)
			w.awaitArchive()
			w.end(1)
			w.putBack(0)
			w.mayLose(w.moment, time.Now())
			w.writeThrough(0)
			w.start(0)
		},
		says:   []string{"which its archive cannot follow"},
		remedy: func(w *world) { w.moveArchive(0) },
		forAll: true,
	},
	{
		name:  "a second cluster has restored the archive, and is stopped",
		cause: fork,
		says:  []string{"also if you stop the other"},
		remedy: func(w *world) {
			w.stop(1)
			w.moveArchive(w.culprit("%s: another cluster"))
			w.writeThrough(0)
		},
	},
	{
		name: "two clusters have written to the archive",
		cause: func(w *world) {
			fork(w)
			w.writeThrough(0)
			_, err := w.Node(1).DB().Put(w.ctx, "elsewhere", nil)
			w.NoError(err)
			time.Sleep(5 * time.Second)
			w.fails(w.check(w.bucket, keys))
		},
		says: []string{"side by side"},
		remedy: func(w *world) {
			w.stop(1)
			w.NoError(w.withArchive(w.bucket, keys, func(a *backup.Archive) error {
				_, err := a.Of(w.status(w.Node(0)).Archive.ClusterID).Check(w.ctx)
				return err
			}))
			w.moveArchive(0)
		},
		forAll: true,
	},
	{
		name: "the archive lacks a write",
		cause: func(w *world) {
			w.formArchived(0)
			time.Sleep(5 * time.Second)
			w.bucket.SetFaults(kvtest.BucketFaults{Full: true})
			w.NoError(probe.StoreLocally(w.db(), "backdated", nil, probe.Store(w.db()).Clock.TimestampAtNowPlus(-4*time.Second)))
			w.fails(w.compare(w.bucket))
			w.bucket.SetFaults(kvtest.BucketFaults{})
		},
		says: []string{"the archive differs from the cluster"},
		remedy: func(w *world) {
			w.moveArchive(0)
			w.awaitArchive()
			w.NoError(w.compare(w.bucket))
		},
	},
	{
		name: "the archive of another cluster is named",
		cause: func(w *world) {
			other := new(kvtest.Bucket)
			w.formArchived(0)
			w.settings[1].Archive.Bucket = other
			w.alone(1)
			w.moment = time.Now().Add(time.Second)
			time.Sleep(6 * time.Second)
			w.stop(1)
			w.fails(w.compare(other))
			w.fails(w.planUndo(other, w.moment))
		},
		says: []string{"of another cluster; name the one", "of another cluster than that of"},
		remedy: func(w *world) {
			w.NoError(w.compare(w.bucket))
			w.NoError(w.planUndo(w.bucket, w.moment))
		},
		forAll: true,
	},
	{
		name: "an archive is read with a wrong key or address",
		cause: func(w *world) {
			w.formArchived(0)
			w.fails(w.check(w.bucket, otherKeys))
			w.fails(w.check(w.bucket, nil))
			w.fails(w.check(new(kvtest.Bucket), keys))
			renamed := new(kvtest.Bucket)
			for name, object := range w.bucket.Objects() {
				w.NoError(renamed.Put(w.ctx, "copy-of-"+name, object))
			}
			w.fails(w.check(renamed, keys))
		},
		says:   []string{"sealed with another key; give", "is encrypted; give its key", "the archive is empty, or not there", "looks like part of one"},
		remedy: func(w *world) { w.NoError(w.check(w.bucket, keys)) },
	},
	{
		name: "an archive was sealed with its key in UTF-16",
		cause: func(w *world) {
			w.settings[0].Archive = &kvstore.Archive{Bucket: w.bucket, Keys: [][]byte{asUTF16File(keys[0])}}
			w.form(0)
			w.awaitArchive()
			w.fails(w.check(w.bucket, keys))
		},
		says: []string{"save the text as UTF-16LE", "and no line ending at its end"},
		remedy: func(w *world) {
			w.NoError(w.check(w.bucket, [][]byte{asUTF16File(keys[0])}))
			w.moveArchive(0) // The node warns for as long as it uses such a key.
		},
	},
	{
		name: "an archive without encryption is read with a key",
		cause: func(w *world) {
			w.settings[0].Archive = &kvstore.Archive{Bucket: w.bucket, Unencrypted: true}
			w.form(0)
			w.awaitArchive()
			w.fails(w.check(w.bucket, keys))
		},
		says:   []string{"give no key for this archive"},
		remedy: func(w *world) { w.NoError(w.check(w.bucket, nil)) },
	},
}

// A leakyBucket silently drops uploaded tails until mended is set.
type leakyBucket struct {
	kvstore.Bucket
	mended atomic.Bool
}

func (b *leakyBucket) Put(ctx context.Context, name string, data []byte) error {
	if strings.Contains(name, "-tail-") && !b.mended.Load() {
		return nil
	}
	return b.Bucket.Put(ctx, name, data)
}

// A laterVersion is a bucket that simulates a future version by storing objects with a different magic number.
type laterVersion struct{ kvstore.Bucket }

func (b laterVersion) Put(ctx context.Context, name string, data []byte) error {
	return b.Bucket.Put(ctx, name, withMagic(data, "kva1", "kva9"))
}

func (b laterVersion) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	data, err := b.Bucket.Get(ctx, name, offset, length)
	return withMagic(data, "kva9", "kva1"), err
}

// withMagic changes the magic number of an object's preamble, and its checksum to match.
func withMagic(object []byte, from, to string) []byte {
	if !bytes.HasPrefix(object, []byte(from)) {
		return object
	}
	object = append([]byte(to), object[len(from):]...)
	binary.LittleEndian.PutUint32(object[12:], crc32.Checksum(object[:12], crc32.MakeTable(crc32.Castagnoli)))
	return object
}
