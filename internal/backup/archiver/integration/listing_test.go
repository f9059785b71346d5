//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"example.com/kvstore"
)

func TestASnapshotListsAFolderWithoutValues(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		g := kvstore.Group("files")
		for _, key := range []string{g.Key("photos/1"), g.Key("notes/1"), "photos/2"} {
			_, err := w.db().Put(w.ctx, key, []byte("v"))
			w.NoError(err)
		}
		w.archived(3 * time.Second)
		var names []string
		for it, err := range w.open().At(time.Time{}).Scan(w.ctx, g, kvstore.Prefix("photos/"), kvstore.KeysOnly) {
			w.NoError(err)
			w.Nil(it.Value)
			names = append(names, it.Name())
		}
		w.Equal([]string{"photos/1"}, names)
	})
}
