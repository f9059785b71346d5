//go:build system || invariants

package everyday

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
)

// reclaimTimeout is how long an idle node may keep the space of deleted or expired values. The horizon takes
// about a minute to pass them, and lsm/DESIGN.md promises a compaction within about another.
const reclaimTimeout = 3 * time.Minute

// outbox adds jobs to a small group in a large store. A worker polls the group, and deletes what it finds.
func outbox(w *world) workload {
	const group kvstore.Group = "outbox"
	w.fill(prefixed("documents/"), 150*w.scale, 20_000)
	// The first compaction of the documents is due anyway, and must not count against the outbox.
	sim.Flush(w.cluster, 0, 1, 2)
	for _, node := range w.cluster.Running() {
		require.NoError(w.cluster.T, probe.Compact(node.DB()))
	}
	return workload{
		boot: func(in *instance) {
			if in.index != 0 {
				return
			}
			in.background.Go(func() {
				for in.running.Err() == nil {
					w.noteError(group.DeleteAll(context.WithoutCancel(in.running), in.db))
					time.Sleep(2 * time.Second / time.Duration(w.scale))
				}
			})
		},
		serve: func(r *request) error {
			_, err := r.db.Put(r.ctx, group.Key(fmt.Sprintf("%x", r.value(16))), r.value(200))
			return err
		},
		verify: func() {
			w.awaitAtMost("jobs in the outbox", func() int { return w.countKeys(group) }, 0, 3*time.Second)
		},
	}
}

// pagedList shows the first three pages of a group. The cursor travels to the browser and back in JSON.
func pagedList(w *world) workload {
	const group kvstore.Group = "orders"
	const pages = 3
	w.fill(group.Key, 200*w.scale, 200)
	return workload{serve: func(r *request) error {
		seen := map[string]bool{}
		var cursor kvstore.Cursor
		for range pages {
			last, err := readPage(r, group, cursor, seen)
			if err != nil {
				return err
			}
			text, err := json.Marshal(last)
			if err != nil {
				return err
			}
			if err := json.Unmarshal(text, &cursor); err != nil {
				return err
			}
		}
		if len(seen) != pages*pageItems {
			return fmt.Errorf("%d pages show %d different items, want %d", pages, len(seen), pages*pageItems)
		}
		return nil
	}}
}

const pageItems = 20

// readPage adds the keys of one page to seen, and returns the cursor for the next page.
func readPage(r *request, group kvstore.Group, after kvstore.Cursor, seen map[string]bool) (kvstore.Cursor, error) {
	items := 0
	for it, err := range r.db.Scan(r.ctx, group, after) {
		if err != nil {
			return "", err
		}
		seen[it.Key] = true
		items++
		if items == pageItems {
			return it.Cursor(), nil
		}
	}
	return "", fmt.Errorf("the list ends after %d items", len(seen))
}

// deleteTenant deletes the group that has most of the data, while the users of other tenants keep working.
func deleteTenant(w *world) workload {
	const fileBytes = 20_000
	files := 250 * w.scale
	leaving := kvstore.Group(fmt.Sprint("tenants/large-", w.cluster.Seed))
	w.fill(leaving.Key, files, fileBytes)
	return workload{
		serve: func(r *request) error {
			return getOrPut(r, kvstore.Group("tenants/"+r.pick(10*w.scale)).Key(r.id), time.Hour)
		},
		event: func() {
			w.noteError(leaving.DeleteAll(w.ctx, w.db()))
		},
		verify: func() {
			w.awaitAtMost("bytes of tables", w.tableBytes, files*fileBytes/4, reclaimTimeout)
		},
	}
}

// presence keeps a set of the users in each room. A room that everybody has left must not stay as a key.
func presence(w *world) workload {
	const rooms kvstore.Group = "rooms"
	return workload{
		serve: func(r *request) error {
			room := r.db.Set(rooms.Key(r.pick(5 * w.scale)))
			if err := room.Add(r.ctx, r.id); err != nil {
				return err
			}
			return room.Remove(r.ctx, r.id)
		},
		verify: func() {
			w.awaitAtMost("empty rooms", func() int { return w.countKeys(rooms) }, 0, 0)
		},
	}
}
