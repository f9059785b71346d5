package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

// This file contains all of the shop's calls to the store.

const (
	sessionIdle       = 30 * time.Minute
	cartIdle          = 7 * 24 * time.Hour
	requestsPerMinute = 100
)

// A shop is one instance of the service. Its db is a node, a client, or in tests a node of kvtest.
type shop struct {
	db    kvstore.Store
	flags *typed.Mirror[bool]
}

// Live flags: each instance has them all in memory, and gets changes within milliseconds.

const flagGroup kvstore.Group = "flags"

func newShop(ctx context.Context, db kvstore.Store) (*shop, error) {
	flags, err := typed.NewMirror[bool](ctx, db, nil, flagGroup)
	return &shop{db, flags}, err
}

func (s *shop) setFlag(ctx context.Context, name string, on bool) error {
	_, err := typed.New[bool](s.db, nil).Put(ctx, flagGroup.Key(name), on)
	return err
}

func (s *shop) enabled(name string) bool {
	on, _ := s.flags.Get(name)
	return on
}

// Sessions: using a session extends it, but never revives a session that has ended.

func sessionsOf(user string) kvstore.Group { return kvstore.Group("sessions/" + user) }

// sessionKey hashes the token, because keys appear in errors, reports and backups.
func sessionKey(user, token string) string {
	hash := sha256.Sum256([]byte(token))
	return sessionsOf(user).Key(hex.EncodeToString(hash[:16]))
}

func (s *shop) logIn(ctx context.Context, user string) (token string, err error) {
	token = rand.Text()
	_, err = s.db.Put(ctx, sessionKey(user, token), nil, kvstore.TTL(sessionIdle))
	return token, err
}

func (s *shop) useSession(ctx context.Context, user, token string) error {
	key := sessionKey(user, token)
	it, err := s.db.Get(ctx, key, kvstore.Strong)
	if err != nil {
		return err // ErrNotFound if there is none
	}
	if time.Until(it.Expires) > sessionIdle-sessionIdle/16 {
		return nil // The session was renewed recently.
	}
	return s.db.Touch(ctx, key, sessionIdle)
}

func (s *shop) logOutEverywhere(ctx context.Context, user string) error {
	return sessionsOf(user).DeleteAll(ctx, s.db)
}

// A cart: a count for each product. A request that is sent again counts once.

func (s *shop) addToCart(ctx context.Context, user, product string, request kvstore.RequestID) error {
	return s.db.Map("carts/"+user).Counter(product).Add(ctx, 1, request, kvstore.TTL(cartIdle))
}

func (s *shop) removeFromCart(ctx context.Context, user, product string) error {
	return s.db.Map("carts/"+user).RemoveCounter(ctx, product, kvstore.TTL(cartIdle))
}

func (s *shop) cart(ctx context.Context, user string) (map[string]int64, error) {
	return s.db.Map("carts/" + user).Counters(ctx)
}

// Unique names: one user gets the name, and all others get errTaken.

var errTaken = errors.New("that name is taken")

func (s *shop) claimName(ctx context.Context, user, name string) error {
	_, err := s.db.Put(ctx, "names/"+name, []byte(user), kvstore.IfAbsent)
	taken, ok := errors.AsType[*kvstore.ConflictError](err)
	switch {
	case !ok:
		return err
	case string(taken.Item.Value) == user: // by an earlier attempt, whose answer was lost
		return nil
	}
	return errTaken
}

// A rate limit: the one-minute window starts with the first request, and all instances share the counter.

func (s *shop) allow(ctx context.Context, user string) (bool, error) {
	n, err := s.db.Counter("requests/"+user).AddAndGet(ctx, 1, kvstore.TTLIfNone(time.Minute))
	return err == nil && n <= requestsPerMinute, err
}

// A nightly job: all instances call nightly, and one of them runs the job. If that instance dies, the next starts
// over. The job must stop when its context is done, which means that the lock is lost or the service is shutting
// down.

func (s *shop) nightly(ctx context.Context, day string, job func(context.Context) error) error {
	held, err := lock.Acquire(ctx, s.db, "jobs/nightly", 30*time.Second)
	if err != nil {
		return err
	}
	defer held.Release(ctx)
	if _, err := s.db.Get(ctx, "jobs/done/"+day); !errors.Is(err, kvstore.ErrNotFound) {
		return err // nil if it is done
	}
	work, stop := context.WithCancel(ctx)
	defer stop()
	context.AfterFunc(held.Context(), stop)
	if err := job(work); err != nil {
		return err
	}
	_, err = s.db.Put(ctx, "jobs/done/"+day, nil, kvstore.TTL(7*24*time.Hour))
	return err
}
