//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"
)

// All nodes are killed and lose their disks during a steady load. With default settings, the cluster that is
// restored from the archive lacks only about the last second.
func TestAKillLosesOnlyTheLastSecond(t *testing.T) {
	const aboutASecond = 1500 * time.Millisecond
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("first", 1, 10)
		w.archived(time.Minute)
		acknowledged := map[string]time.Duration{}
		for i := range 57 {
			time.Sleep(100 * time.Millisecond)
			key := fmt.Sprint("k", i)
			_, err := w.db().Put(w.ctx, key, []byte("value"))
			w.NoError(err)
			acknowledged[key] = w.Now()
		}
		killed := w.Now()
		w.loseAll()

		w.found(3, 4, 5)
		restored, err := contents(w.ctx, w.db())
		w.NoError(err)
		for key, at := range acknowledged {
			if killed-at > aboutASecond {
				w.Contains(restored, key, "acknowledged %v before the kill", killed-at)
			}
		}
	})
}
