//go:build system || invariants

package everyday

import (
	"fmt"
	"sync"
	"time"

	"example.com/kvstore"
)

// watch passes events to handle until the instance stops. It counts in loading until it has the initial values.
// A watch that ends or turns stale fails the test.
func (w *world) watch(in *instance, what kvstore.WatchOption, loading *sync.WaitGroup, handle func(kvstore.Event)) {
	loading.Add(1)
	loaded := sync.OnceFunc(loading.Done)
	in.background.Go(func() {
		defer loaded()
		for event, err := range in.db.Watch(in.running, what) {
			switch {
			case in.running.Err() != nil:
				return
			case err != nil:
				w.noteError(err)
			case event.Kind == kvstore.Stale:
				w.noteError(fmt.Errorf("a watch is stale: %w", event.Cause))
			case event.Kind == kvstore.CaughtUp:
				loaded()
			default:
				handle(event)
			}
		}
	})
}

// manyWatchers watches the inbox of each connected user. A request sends a message, and waits until the watch
// reports it. Meanwhile the service scales up, so that a standby joins.
func manyWatchers(w *world) workload {
	usersPerInstance := 60 * w.scale
	inbox := func(in *instance, user string) kvstore.Group {
		return kvstore.Group(fmt.Sprint("inboxes/", in.index, "/", user))
	}
	var delivered sync.Map
	return workload{
		boot: func(in *instance) {
			var loading sync.WaitGroup
			for user := range usersPerInstance {
				w.watch(in, inbox(in, fmt.Sprint(user)), &loading, func(event kvstore.Event) {
					delivered.Store(event.Name(), true)
				})
				time.Sleep(2 * ms)
			}
			loading.Wait()
		},
		serve: func(r *request) error {
			if _, err := r.db.Put(r.ctx, inbox(r.instance, r.pick(usersPerInstance)).Key(r.id), r.value(100)); err != nil {
				return err
			}
			return poll(r.ctx, "a watch to report a message", func() bool {
				_, ok := delivered.Load(r.id)
				return ok
			})
		},
		event: func() { w.cluster.Restart(owners) },
	}
}

// reservationTTL is how long a seat stays reserved.
const reservationTTL = 500 * ms

// reservations reserves a seat, and reads it until it has expired. Nobody cancels one, so no watch may report a delete.
func reservations(w *world) workload {
	const group kvstore.Group = "reservations"
	return workload{
		boot: func(in *instance) {
			var loading sync.WaitGroup
			w.watch(in, group, &loading, func(event kvstore.Event) {
				if event.Kind == kvstore.Deleted {
					w.noteError(fmt.Errorf("a watch reports the expiry of %s as a delete", event.Name()))
				}
			})
			loading.Wait()
		},
		serve: func(r *request) error {
			_, err := r.db.Put(r.ctx, group.Key(r.id), []byte("held"), kvstore.TTL(reservationTTL))
			for err == nil {
				time.Sleep(reservationTTL / 2)
				_, err = r.db.Get(r.ctx, group.Key(r.id))
			}
			return ignore(kvstore.ErrNotFound, err)
		},
	}
}
