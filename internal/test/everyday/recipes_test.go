//go:build system || invariants

package everyday

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

// These workloads make the most frequent calls of the recipes in docs/recipes.md.

var errLoggedOut = errors.New("the session has ended")

// ignore returns nil for an error that is an expected answer, and otherwise err.
func ignore(answer, err error) error {
	if errors.Is(err, answer) {
		return nil
	}
	return err
}

// sessions logs users in, renews their sessions, and sometimes logs them out everywhere.
func sessions(w *world) workload {
	const idle = 30 * time.Minute
	users := 50 * w.scale
	sessionsOf := func(user string) kvstore.Group { return kvstore.Group("sessions/" + user) }
	w.fill(func(user string) string { return sessionsOf(user).Key("first") }, users, 0, kvstore.TTL(idle))
	return workload{serve: func(r *request) error {
		group := sessionsOf(r.pick(users))
		switch {
		case r.oneIn(20):
			return group.DeleteAll(r.ctx, r.db)
		case r.oneIn(5):
			_, err := r.db.Put(r.ctx, group.Key(r.id), nil, kvstore.TTL(idle))
			return err
		}
		return ignore(kvstore.ErrNotFound, r.db.Touch(r.ctx, group.Key("first"), idle))
	}}
}

// featureFlags sets a new flag, and waits until the instance's mirror shows it.
func featureFlags(w *world) workload {
	const group kvstore.Group = "flags"
	var mirrors [owners]*typed.Mirror[bool]
	return workload{
		boot: func(in *instance) {
			mirror, err := typed.NewMirror[bool](in.running, in.db, nil, group)
			require.NoError(w.cluster.T, err)
			mirrors[in.index] = mirror
			in.background.Go(func() {
				<-in.running.Done()
				w.noteError(mirror.Close())
			})
		},
		serve: func(r *request) error {
			if _, err := typed.New[bool](r.db, nil).Put(r.ctx, group.Key(r.id), true); err != nil {
				return err
			}
			return poll(r.ctx, "the mirror to show a flag", func() bool {
				on, _ := mirrors[r.index].Get(r.id)
				return on
			})
		},
	}
}

// poll waits for a condition in the memory of the service.
func poll(ctx context.Context, what string, met func() bool) error {
	for !met() {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("waiting for %s: %w", what, err)
		}
		time.Sleep(2 * ms)
	}
	return nil
}

// carts adds products to maps of counters, removes them, and shows the maps.
func carts(w *world) workload {
	ttl := kvstore.TTL(7 * 24 * time.Hour)
	return workload{serve: func(r *request) error {
		cart := r.db.Map("carts/" + r.pick(10*w.scale))
		switch {
		case r.oneIn(5):
			_, err := cart.Counters(r.ctx)
			return err
		case r.oneIn(5):
			return cart.RemoveCounter(r.ctx, r.pick(10), ttl)
		}
		return cart.Counter(r.pick(10)).Add(r.ctx, 1, kvstore.RequestID(r.id), ttl)
	}}
}

// uniqueNames claims names, some of which several users want in the same second.
func uniqueNames(w *world) workload {
	var claimed sync.Map
	return workload{serve: func(r *request) error {
		key := fmt.Sprint("names/", r.round, "-", r.pick(20*w.scale))
		_, err := r.db.Put(r.ctx, key, []byte(r.id), kvstore.IfAbsent)
		if _, taken := errors.AsType[*kvstore.ConflictError](err); taken {
			return nil
		}
		if err != nil {
			return err
		}
		if _, twice := claimed.LoadOrStore(key, true); twice {
			return fmt.Errorf("two users have claimed %s", key)
		}
		return nil
	}}
}

// rateLimit counts requests, a third of them for one user. Its window is short, so that counters expire under load.
func rateLimit(w *world) workload {
	return workload{serve: func(r *request) error {
		user := r.pick(5 * w.scale)
		if r.oneIn(3) {
			user = "crawler"
		}
		_, err := r.db.Counter("requests/"+user).AddAndGet(r.ctx, 1, kvstore.TTLIfNone(w.ttl(time.Second)))
		return err
	}}
}

// nightlyJob has all callers of a round try the same job, which only one may run.
func nightlyJob(*world) workload {
	var ran sync.Map
	return workload{serve: func(r *request) error {
		return withLock(r, "jobs/nightly", func() error {
			done := "jobs/done/" + strconv.Itoa(r.round)
			if _, err := r.db.Get(r.ctx, done); !errors.Is(err, kvstore.ErrNotFound) {
				return err
			}
			if _, twice := ran.LoadOrStore(r.round, true); twice {
				return errors.New("the job runs a second time")
			}
			time.Sleep(200 * ms)
			_, err := r.db.Put(r.ctx, done, nil, kvstore.TTL(7*24*time.Hour))
			return err
		})
	}}
}

const lockTTL = 30 * time.Second

func withLock(r *request, name string, work func() error) error {
	held, err := lock.Acquire(r.ctx, r.db, name, lockTTL)
	if err != nil {
		return err
	}
	err = work()
	return errors.Join(err, held.Release(r.ctx))
}

// scsSessions finds a session, and then commits or deletes it.
func scsSessions(w *world) workload {
	users := 50 * w.scale
	w.fill(prefixed("sessions/"), users/2, 200, kvstore.TTL(time.Hour))
	return workload{serve: func(r *request) error {
		key := "sessions/" + r.pick(users)
		if _, err := r.db.Get(r.ctx, key); ignore(kvstore.ErrNotFound, err) != nil {
			return err
		}
		if r.oneIn(10) {
			_, err := r.db.Put(r.ctx, key, nil, kvstore.Strong, kvstore.TTL(time.Hour))
			return err
		}
		data := r.value(200)
		_, err := r.db.Update(r.ctx, key, func(it kvstore.Item) ([]byte, error) {
			if it.Found() && len(it.Value) == 0 {
				return nil, errLoggedOut
			}
			return data, nil
		}, kvstore.ExpiresAt(time.Now().Add(time.Hour)))
		return ignore(errLoggedOut, err)
	}}
}

// gorillaSessions loads a session, and then saves or deletes it. A user without a session gets a new token.
func gorillaSessions(w *world) workload {
	users := 50 * w.scale
	ttl := kvstore.TTL(time.Hour)
	w.fill(prefixed("sessions/"), users*9/10, 200, ttl)
	return workload{serve: func(r *request) error {
		key := "sessions/" + r.pick(users)
		data := r.value(200)
		_, err := r.db.Get(r.ctx, key)
		switch {
		case errors.Is(err, kvstore.ErrNotFound):
			_, err = r.db.Put(r.ctx, "sessions/"+r.id, data, ttl)
			return err
		case err != nil:
			return err
		case r.oneIn(10):
			return r.db.Delete(r.ctx, key, kvstore.Strong)
		}
		_, err = r.db.Update(r.ctx, key, func(it kvstore.Item) ([]byte, error) {
			if !it.Found() {
				return nil, errLoggedOut
			}
			return data, nil
		}, ttl)
		return ignore(errLoggedOut, err)
	}}
}
