//go:build system || invariants

package integration_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// restorePartly restores a node, and wants it to invent nothing. It gives the keys that are missing, and the fault of the status.
func (w *world) restorePartly(b *kvtest.Bucket) (missing []string, fault string) {
	db, err := kvstore.Open("", &kvstore.Options{Partitions: 16, MemoryBytes: 1 << 20, RestoreFrom: &kvstore.RestoreFrom{Bucket: b, Keys: keys, AllowPartial: true}})
	w.NoError(err)
	defer db.Close()
	w.NoError(db.Ready(w.ctx))
	found, err := contents(w.ctx, db)
	w.NoError(err)
	for key, value := range found {
		w.True(w.model[key] == value, key)
	}
	s, err := db.Status(w.ctx)
	w.NoError(err)
	return slices.DeleteFunc(slices.Collect(maps.Keys(w.model)), func(key string) bool { return found[key] != "" }), s.Archive.Fault
}

// beginLate has a lone node begin to archive when it has keys, which so are only in a base.
func (w *world) beginLate(n, size int) {
	later := w.archive
	w.archive = nil
	w.found(0)
	w.put("old", n, size)
	w.purge()
	w.Stop(0)
	w.archive = later
	w.found(0)
	w.archived(time.Minute)
}

func TestAPartialRestoreLosesOnlyWhatIsDamaged(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginLate(120, 40_000)
		w.put("new", 12, 25_000)
		w.archived(3 * time.Second)
		w.Stop(0)
		objects := w.bucket.Objects()
		largest := func(kind string) string {
			return slices.MaxFunc(w.names(kind), func(a, b string) int { return len(objects[a]) - len(objects[b]) })
		}
		flip := func(at int) func([]byte) []byte {
			return func(object []byte) []byte { return append(flipLast(object[:at]), object[at:]...) }
		}
		for what, tt := range map[string]struct {
			name        string
			spoil       func([]byte) []byte // nil deletes
			least, most int                 // keys that are lost
		}{
			"a page of a base":     {largest("-part-"), flip(1000), 1, 15},
			"the end of a base":    {largest("-base-"), func(b []byte) []byte { return b[:len(b)-1] }, 1, 15},
			"a part":               {largest("-part-"), nil, 80, 110},
			"the index of a part":  {largest("-part-"), flipLast, 80, 110},
			"the header of a base": {largest("-base-"), flip(20), 120, 120},
			"a page of a tail":     {largest("-tail-"), flipLast, 1, 3},
			"the only placement":   {largest("-placement-"), flipLast, 0, 0},
		} {
			b := w.bucket.Clone()
			w.NoError(b.Delete(w.ctx, tt.name))
			if tt.spoil != nil {
				w.NoError(b.Put(w.ctx, tt.name, tt.spoil(objects[tt.name])))
			}
			_, err := restoreAlone(w.ctx, &kvstore.RestoreFrom{Bucket: b, Keys: keys})
			w.ErrorContains(err, "AllowPartial", what)
			missing, fault := w.restorePartly(b)
			w.True(tt.least <= len(missing) && len(missing) <= tt.most, "without %s, %d keys are lost", what, len(missing))
			w.Contains(fault, "the restore was partial", what)
			if what == "a page of a base" {
				w.Regexp(`in 1 of 16 partitions \(0\)`, fault)
				w.Zero(ring.Token(missing[0]) >> 60)
			}
		}
		missing, fault := w.restorePartly(w.bucket)
		w.Empty(missing)
		w.Empty(fault)
	})
}

func TestAPartialRestoreTakesALostPageFromAnOlderBase(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Keep = 30 * time.Second
		w.beginLate(20, 10)
		w.delete("old1")
		w.put("new", 5, 10)
		w.await("second base", 2*time.Minute, func() bool { return len(w.names("-base-")) > 1 })
		w.Stop(0)
		w.damage(w.names("-base-")[1])
		missing, fault := w.restorePartly(w.bucket)
		w.Empty(missing)
		w.Empty(fault)
	})
}

func TestAClusterThatWasRestoredInPartMakesItsOwnBases(t *testing.T) {
	inWorld(t, func(w *world) {
		w.beginLate(50, 10)
		w.Stop(0)
		w.damage(w.names("-base-")[0])
		w.loseAll()
		w.restore.AllowPartial = true
		w.found(1, 2, 3)
		left, err := contents(w.ctx, w.db())
		w.NoError(err)
		w.Greater(len(left), 40)
		w.model = left
		own := w.status().ClusterID + "-base-"
		w.await("bases", time.Minute, func() bool { return len(w.names(own)) > 0 })
		w.archived(5 * time.Second)
		w.covers()
	})
}
