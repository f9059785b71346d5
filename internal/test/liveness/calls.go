//go:build system || invariants

package liveness

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// A Call is one kind of request, at the default consistency levels.
type Call struct {
	Name string
	Make func(ctx context.Context, l *Ledger) error
}

// listedGroup is a small group of keys that never change, for scans and watches.
const (
	listedGroup = kvstore.Group("listed")
	listedKeys  = 5
)

// longTTL outlasts every cell, even on a clock that is an hour ahead.
const longTTL = 24 * time.Hour

// storeCalls returns every kind of call on an embedded node or a client.
func storeCalls(s kvstore.Store) []Call {
	g := goCaller{s}
	return []Call{
		{"get", g.get},
		{"put", g.put},
		{"get many", g.getMany},
		{"put with a TTL", g.putWithTTL},
		{"delete", g.delete},
		{"scan", g.scan},
		{"batch", g.apply},
		{"put if absent", g.putIfAbsent},
		{"put if unchanged", g.putIfUnchanged},
		{"watch", g.watch},
		{"causal put", g.putCausally},
		{"update", g.update},
		{"touch", g.touch},
		{"counter", g.count},
		{"set", g.addToSet},
		{"map", g.putField},
		{"lock", g.lock},
	}
}

// A goCaller makes the calls of the Go API.
type goCaller struct{ store kvstore.Store }

func (g goCaller) get(ctx context.Context, l *Ledger) error {
	return l.Read(func(key string) ([]byte, error) {
		it, err := g.store.Get(ctx, key)
		return it.Value, err
	})
}

func (g goCaller) getMany(ctx context.Context, l *Ledger) error {
	return l.Read(func(key string) ([]byte, error) {
		items, err := g.store.GetMany(ctx, []string{key, l.NewKey(), listedGroup.Key("0")})
		if err != nil {
			return nil, err
		}
		return items[0].Value, nil
	})
}

func (g goCaller) scan(ctx context.Context, _ *Ledger) error {
	found := 0
	for _, err := range g.store.Scan(ctx, listedGroup) {
		if err != nil {
			return err
		}
		found++
	}
	return wrongUnless(found == listedKeys, string(listedGroup), nil)
}

// watch waits for the first event, which reports the key's current value.
func (g goCaller) watch(ctx context.Context, l *Ledger) error {
	return l.Read(func(key string) ([]byte, error) {
		for event, err := range g.store.Watch(ctx, kvstore.Key(key)) {
			if err != nil || event.Item.Key == key {
				return event.Item.Value, err
			}
		}
		return nil, errors.New("the watch ended without an event")
	})
}

// putWith returns a function that makes a put with the given options.
func (g goCaller) putWith(ctx context.Context, opts ...kvstore.PutOption) func(string, []byte) error {
	return func(key string, value []byte) error {
		_, err := g.store.Put(ctx, key, value, opts...)
		return err
	}
}

func (g goCaller) put(ctx context.Context, l *Ledger) error { return l.Replace(g.putWith(ctx)) }

func (g goCaller) putWithTTL(ctx context.Context, l *Ledger) error {
	return l.Create(g.putWith(ctx, kvstore.TTL(longTTL)))
}

func (g goCaller) putIfAbsent(ctx context.Context, l *Ledger) error {
	return l.Create(g.putWith(ctx, kvstore.IfAbsent))
}

func (g goCaller) putIfUnchanged(ctx context.Context, l *Ledger) error {
	return g.readThenPut(ctx, l, kvstore.IfUnchanged)
}

func (g goCaller) putCausally(ctx context.Context, l *Ledger) error {
	return g.readThenPut(ctx, l, kvstore.Replaces)
}

// readThenPut overwrites a key with an option that names the key's version.
func (g goCaller) readThenPut(ctx context.Context, l *Ledger, option func(kvstore.Version) kvstore.WriteOption) error {
	return l.Replace(func(key string, value []byte) error {
		it, err := g.store.Get(ctx, key)
		if err != nil {
			return err
		}
		return g.putWith(ctx, option(it.Version))(key, value)
	})
}

func (g goCaller) delete(ctx context.Context, l *Ledger) error {
	return l.Delete(func(key string) error { return g.store.Delete(ctx, key) })
}

// apply makes a batch that creates one key and overwrites another.
func (g goCaller) apply(ctx context.Context, l *Ledger) error {
	return l.Create(func(newKey string, newValue []byte) error {
		return l.Replace(func(key string, value []byte) error {
			var b kvstore.Batch
			b.Put(newKey, newValue)
			b.Put(key, value)
			return g.store.Apply(ctx, &b)
		})
	})
}

func (g goCaller) update(ctx context.Context, l *Ledger) error {
	return l.Replace(func(key string, value []byte) error {
		_, err := g.store.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return value, nil })
		return err
	})
}

func (g goCaller) touch(ctx context.Context, l *Ledger) error {
	return l.Use(func(key, _ string) error { return g.store.Touch(ctx, key, longTTL) })
}

func (g goCaller) count(ctx context.Context, l *Ledger) error {
	return l.Count(func(key string) error { return g.store.Counter(key).Add(ctx, 1) })
}

func (g goCaller) addToSet(ctx context.Context, l *Ledger) error {
	return l.Add(func(key, element string) error { return g.store.Set(key).Add(ctx, element) })
}

func (g goCaller) putField(ctx context.Context, l *Ledger) error {
	return l.PutField(func(key, field, value string) error { return g.store.Map(key).Put(ctx, field, []byte(value)) })
}

func (g goCaller) lock(ctx context.Context, l *Ledger) error {
	held, err := lock.Try(ctx, g.store, l.NewKey(), 30*time.Second)
	if err != nil {
		return err
	}
	return held.Release(ctx)
}
