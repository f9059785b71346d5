//go:build system || invariants

package advicetest

import (
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// restoreLatest starts empty nodes that form a cluster by restoring w.bucket.
func (w *world) restoreLatest(allowPartial bool, nodes ...int) {
	w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, AllowPartial: allowPartial})
	w.begin(nodes...)
}

// restoreTheRest retries a failed restore with AllowPartial. The new cluster archives to a fresh bucket.
func (w *world) restoreTheRest(nodes ...int) {
	w.lose(nodes...)
	w.archiveTo(new(kvtest.Bucket))
	w.restoreLatest(true, nodes...)
	w.Ready()
	w.forgetRestore(nodes...)
}

// forgetRestore removes RestoreFrom, and restarts the nodes.
func (w *world) forgetRestore(nodes ...int) {
	w.setAll(func(o *kvstore.Options) { o.RestoreFrom = nil })
	w.roll(nodes...)
}

// damageObject corrupts the last byte of an object.
func (w *world) damageObject(name string) {
	object := slices.Clone(w.bucket.Objects()[name])
	object[len(object)-1] ^= 1
	w.NoError(w.bucket.Put(w.ctx, name, object))
}

// outliveTwoOfFive destroys two of five members, and keeps writing to the other three for a long time.
func outliveTwoOfFive(w *world) {
	w.formArchived(0, 1, 2, 3, 4)
	w.lose(3, 4)
	time.Sleep(25 * time.Second)
	w.fails(w.check(w.bucket, keys))
}

// damageATail shuts down a single node, corrupts a tail in the middle of its archive, and starts a restore.
func damageATail(w *world) {
	w.formArchived(0)
	time.Sleep(8 * time.Second)
	w.end(0)
	tails := w.objects("-tail-")
	w.damageObject(tails[len(tails)-4])
	w.restoreLatest(false, 1, 2, 3)
}

func beginOverAnArchive(w *world) {
	w.formArchived(0)
	w.end(0)
	w.begin(1, 2, 3)
}

var restoreRows = []row{
	{
		name:  "two of five are lost, and the archive is restored",
		cause: outliveTwoOfFive,
		says:  []string{"which also keeps the writes since the loss", "but too few owners have archived theirs"},
		remedy: func(w *world) {
			w.end(0, 1, 2)
			w.restoreLatest(true, 4, 5, 6)
		},
		forAll: true,
	},
	{
		name:  "two of five are lost, and the nearest time is restored",
		cause: outliveTwoOfFive,
		says:  []string{"which gives them up"},
		remedy: func(w *world) {
			w.end(0, 1, 2)
			at := w.timeAfter("the nearest time that works is")
			w.mayLose(at, time.Now())
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, At: at})
			w.begin(4, 5, 6)
			w.hear("is done, but --at is still set")
			w.Ready()
			w.forgetRestore(4, 5, 6)
		},
		forAll: true,
	},
	{
		name: "the last member starts alone",
		cause: func(w *world) {
			w.formArchived(0, 1, 2)
			w.stop(0)
			time.Sleep(3 * time.Second)
			w.end(1, 2)
			w.start(0)
			w.hear("stop all members and restore the archive")
			w.fails(w.briefly(w.db().Ready))
		},
		says: []string{"restore the archive, which loses less than"},
		remedy: func(w *world) {
			w.end(0)
			w.restoreLatest(true, 3, 4, 5)
		},
		forAll: true,
	},
	{
		name: "most members are lost while the bucket is away",
		cause: func(w *world) {
			w.formArchived(0, 1, 2)
			w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
			time.Sleep(20 * time.Second)
			w.moment = time.Now()
			w.lose(1, 2)
		},
		says: []string{"so stop no member before"},
		remedy: func(w *world) {
			w.mayLose(w.moment.Add(-time.Second), w.moment)
			w.obey("so stop no member before")
			w.bucket.SetFaults(kvtest.BucketFaults{})
		},
	},
	{
		name:  "an upload is damaged, and the rest is restored",
		cause: damageATail,
		says:  []string{"or restore all that is left", "the restore goes on at the next start"},
		remedy: func(w *world) {
			at := w.timeAfter("the nearest time that works is")
			w.mayLose(at.Add(-writeEvery), at.Add(2*time.Second))
			w.restoreTheRest(1, 2, 3)
		},
	},
	{
		name: "the last upload is damaged, and the rest is restored",
		cause: func(w *world) {
			w.formArchived(0)
			time.Sleep(5 * time.Second)
			w.lose(0)
			tails := w.objects("-tail-")
			w.NoError(w.bucket.Put(w.ctx, tails[len(tails)-1], make([]byte, len(w.bucket.Objects()[tails[len(tails)-1]]))))
			w.restoreLatest(false, 1, 2, 3)
		},
		says: []string{"to keep what is left of them"},
		remedy: func(w *world) {
			w.mayLose(w.timeAfter("the nearest time that works is"), time.Now())
			w.restoreTheRest(1, 2, 3)
		},
	},
	{
		name: "a cluster has ended in its first second",
		cause: func(w *world) {
			w.archiveTo(&leakyBucket{Bucket: w.bucket})
			w.form(0)
			w.hear("nothing else deletes there")
			w.lose(0)
			w.archiveTo(w.bucket)
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, IfArchived: true})
			w.begin(1, 2, 3)
		},
		says: []string{"in its first second, empty the archive"},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, time.Now())
			for _, name := range w.objects("") {
				w.NoError(w.bucket.Delete(w.ctx, name))
			}
			w.restart(1, 2, 3)
		},
	},
	{
		name: "the time of a restore stays set",
		cause: func(w *world) {
			w.formArchived(0)
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, At: time.Now()})
			w.restart(0)
		},
		says:   []string{"did not begin with that restore", "they go back there and lose all later writes"},
		remedy: func(w *world) { w.forgetRestore(0) },
	},
	{
		name: "the cluster of a restore stays set",
		cause: func(w *world) {
			w.formArchived(0)
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, ClusterID: w.status(w.Node(0)).Archive.ClusterID})
			w.end(0)
			w.begin(1)
		},
		says:   []string{"is still set to the earlier cluster"},
		remedy: func(w *world) { w.forgetRestore(1) },
	},
	{
		name:  "new nodes find an archive, and go on with it",
		cause: beginOverAnArchive,
		says:  []string{"to go on with its data"},
		remedy: func(w *world) {
			w.stop(1, 2, 3)
			w.restoreLatest(false, 1, 2, 3)
		},
	},
	{
		name:  "new nodes find an archive, and get another",
		cause: beginOverAnArchive,
		says:  []string{"or else name an empty directory or prefix"},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, time.Now())
			w.archiveTo(new(kvtest.Bucket))
			w.restart(1, 2, 3)
		},
	},
	{
		name: "a rehearsal has the archive of the running cluster",
		cause: func(w *world) {
			w.formArchived(0)
			w.restoreLatest(false, 1, 2, 3)
			w.writeThrough(0)
		},
		says: []string{"or none if this is a rehearsal"},
		remedy: func(w *world) {
			w.Equal(0, w.culprit("a cluster that answers at %s"))
			for i := 1; i < 4; i++ {
				w.settings[i].Archive = nil
			}
			w.restart(1, 2, 3)
			w.Ready()
			w.NoError(w.Node(1).DB().Delete(w.ctx, "key7"))
			w.stop(1, 2, 3)
		},
	},
	{
		name: "one founder does not restore",
		cause: func(w *world) {
			w.formArchived(0)
			w.end(0)
			w.restoreLatest(false, 1, 2, 3)
			w.settings[3].RestoreFrom, w.settings[3].Archive = nil, nil
			w.restart(3)
		},
		says: []string{"does not restore the same as this node"},
		remedy: func(w *world) {
			i := w.namedBy(1, "the seed %s does not restore")[0]
			w.settings[i].RestoreFrom, w.settings[i].Archive = w.settings[1].RestoreFrom, w.settings[1].Archive
			w.restart(i)
		},
	},
	{
		name: "the source is a bucket that the cluster has left",
		cause: func(w *world) {
			w.formArchived(0)
			w.restoreFrom(kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys})
			w.moveArchive(0)
			w.awaitArchive()
			w.end(0)
			w.begin(1, 2, 3)
		},
		says: []string{"but the cluster has gone on in"},
		remedy: func(w *world) {
			w.stop(1, 2, 3)
			w.restoreLatest(false, 1, 2, 3)
		},
	},
}
