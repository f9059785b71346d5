//go:build system || invariants

package everyday

import (
	"errors"
	"fmt"
	"time"

	"example.com/kvstore"
)

// getOrPut reads a cached value, and stores it after a miss.
func getOrPut(r *request, key string, ttl time.Duration) error {
	_, err := r.db.Get(r.ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		_, err = r.db.Put(r.ctx, key, r.value(500), kvstore.TTL(ttl))
	}
	return err
}

// cache reads pages that expire every second. Older pages expire unread, and their space must come back.
func cache(w *world) workload {
	const oldPageBytes = 5000
	oldPages := 100 * w.scale
	w.fill(prefixed("old/"), oldPages, oldPageBytes, kvstore.TTL(warmUp+10*time.Second))
	return workload{
		serve: func(r *request) error {
			return getOrPut(r, "pages/"+r.pick(10*w.scale), w.ttl(time.Second))
		},
		verify: func() {
			w.awaitAtMost("bytes of tables", w.tableBytes, oldPages*oldPageBytes/2, reclaimTimeout)
		},
	}
}

// stampede has all callers of a round ask for one page, which has expired since the round before.
func stampede(w *world) workload {
	return workload{serve: func(r *request) error {
		return getOrPut(r, "pages/home", w.ttl(w.pattern.load.every/2))
	}}
}

// computeOnce is a stampede on a page that is slow to compute, which the callers therefore do in an Update.
func computeOnce(*world) workload {
	errCached := errors.New("the page is cached")
	return workload{serve: func(r *request) error {
		page := r.value(500)
		_, err := r.db.Update(r.ctx, fmt.Sprint("pages/", r.round), func(it kvstore.Item) ([]byte, error) {
			if it.Found() {
				return nil, errCached
			}
			time.Sleep(150 * ms)
			return page, nil
		}, kvstore.TTL(time.Hour))
		return ignore(errCached, err)
	}}
}

var errOrigin = errors.New("the origin is down")

// originTimeout is how long a request to a failing origin takes.
const originTimeout = 500 * ms

// failingOrigin is computeOnce while the page's origin is down, so that every function fails slowly.
func failingOrigin(*world) workload {
	return workload{serve: func(r *request) error {
		_, err := r.db.Update(r.ctx, "pages/home", func(kvstore.Item) ([]byte, error) {
			time.Sleep(originTimeout)
			return nil, errOrigin
		})
		return ignore(errOrigin, err)
	}}
}

// priceLists reads 100 prices at once, which expire together, and stores the missing ones in a batch.
func priceLists(w *world) workload {
	return workload{serve: func(r *request) error {
		list := r.pick(w.scale)
		keys := make([]string, 100)
		for i := range keys {
			keys[i] = fmt.Sprint("prices/", list, "/", i)
		}
		items, err := r.db.GetMany(r.ctx, keys)
		if err != nil {
			return err
		}
		var missing kvstore.Batch
		for i, it := range items {
			if !it.Found() {
				missing.Put(keys[i], []byte("9.99"), kvstore.TTL(w.ttl(2*time.Second)))
			}
		}
		if missing.Len() == 0 {
			return nil
		}
		return r.db.Apply(r.ctx, &missing)
	}}
}

// coldReads gets profiles, most of which are not in memory.
func coldReads(w *world) workload {
	profiles := 600 * w.scale
	w.fill(prefixed("profiles/"), profiles, 1000)
	return workload{serve: func(r *request) error {
		_, err := r.db.Get(r.ctx, "profiles/"+r.pick(profiles))
		return err
	}}
}
