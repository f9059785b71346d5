//go:build system || invariants

package defaults

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

// numbers returns a view of s whose values are JSON numbers. Any other value has the wrong type.
func numbers(s store) *typed.Values[int64] { return typed.New[int64](s, nil) }

// contents is a codec that decodes every value, so that a scan, watch or mirror can report any state of the key.
type contents struct{}

func (contents) Encode(c content) ([]byte, error) { return []byte(c.text), nil }
func (contents) Decode(b []byte) (content, error) { return contentOf(b), nil }

var typedCalls = slices.Concat(through(onEither, "Values", []storeCall{
	{"Get", plainRead, plain, anyKey, ofNumbers(readText), func(o *op, s store) { o.told(numbers(s).Get(o.ctx, o.key)) }},
	{"GetItem Strong", strongRead, plain, anyKey, look, func(o *op, s store) {
		it, err := typed.New(s, contents{}).GetItem(o.ctx, o.key, kvstore.Strong)
		o.got(it.Item, err)
	}},
	{"Put", plainWrite, plain, anyKey, put, func(o *op, s store) {
		o.wrote(typed.New(s, contents{}).Put(o.ctx, o.key, content{text: o.newText()}))
	}},
	{"Delete IfUnchanged", strongWrite, plain, knownVersion, remove, func(o *op, s store) {
		o.ended(numbers(s).Delete(o.ctx, o.key, o.ifUnchanged()))
	}},
	{"Update", strongWrite, plain, anyKey, ofNumbers(update), func(o *op, s store) {
		delta := o.newDelta()
		o.told(numbers(s).Update(o.ctx, o.key, func(n *int64) error {
			*n += delta
			return nil
		}))
	}},
	{"UpdateExisting", strongWrite, plain, anyKey, ofNumbers(updateExisting), func(o *op, s store) {
		delta := o.newDelta()
		o.told(numbers(s).UpdateExisting(o.ctx, o.key, func(n *int64) error {
			*n += delta
			return nil
		}))
	}},
	{"GetMany", plainRead, plain, anyKey, ofNumbers(readText), func(o *op, s store) {
		values, err := numbers(s).GetMany(o.ctx, []string{o.key})
		if err == nil && len(values) == 0 {
			err = kvstore.ErrNotFound
		}
		o.told(values[o.key], err)
	}},
	{"Scan", scan, plain, groupKey, look, func(o *op, s store) {
		o.scanned(untyped(typed.New(s, contents{}).Scan(o.ctx, o.group), func(it typed.Item[content]) kvstore.Item { return it.Item }))
	}},
	{"Watch", watch, plain, anyKey, look, func(o *op, s store) {
		events := typed.New(s, contents{}).Watch(o.watching(), kvstore.Key(o.key))
		o.follow(untyped(events, func(e typed.Event[content]) kvstore.Event { return e.Event }))
	}},
}), through(onEither, "typed", []storeCall{
	{"NewMirror Mirror.Get", mirror, plain, groupKey, look, func(o *op, s store) {
		o.mirror(s, func(m *typed.Mirror[content]) content {
			c, _ := m.Get(nameInGroup)
			return c
		})
	}},
	{"NewMirror Mirror.All", mirror, plain, groupKey, look, func(o *op, s store) {
		o.mirror(s, func(m *typed.Mirror[content]) content { return maps.Collect(m.All())[nameInGroup] })
	}},
}))

func untyped[Typed, Raw any](all iter.Seq2[Typed, error], raw func(Typed) Raw) iter.Seq2[Raw, error] {
	return func(yield func(Raw, error) bool) {
		for one, err := range all {
			if !yield(raw(one), err) {
				return
			}
		}
	}
}

// mirror creates a Mirror and reads it after a delay. The op is recorded as a read that began Mirror.Age ago.
func (o *op) mirror(s store, read func(*typed.Mirror[content]) content) {
	m, err := typed.NewMirror(o.ctx, s, contents{}, o.group)
	if err != nil {
		o.finish(notApplied, err.Error())
		return
	}
	defer m.Close()
	time.Sleep(o.dice.upTo(4 * o.pace))
	o.start = min(o.start, o.Now()-m.Age())
	o.finish(answered, done)
	o.saw.content = new(read(m))
}

// lockCalls are the calls of package lock. A lock writes its key several times, and the model checks each write.
var lockCalls = through(onEither, "lock", []storeCall{
	{"Try Lock.Release", strongWrite, absent, anyKey, nil, func(o *op, _ store) { o.hold(o.ctx, lock.Try) }},
	{"Acquire Lock.Release", strongWrite, absent, anyKey, nil, func(o *op, _ store) { o.hold(o.watching(), lock.Acquire) }},
	{"TryWithNote Lock.Release", strongWrite, absent, anyKey, nil, func(o *op, _ store) { o.hold(o.ctx, withNote(lock.TryWithNote)) }},
	{"AcquireWithNote Lock.Release", strongWrite, absent, anyKey, nil, func(o *op, _ store) {
		o.hold(o.watching(), withNote(lock.AcquireWithNote))
	}},
	{"Holder", strongRead, plain, anyKey, look, func(o *op, s store) {
		// The key rarely holds a lock, so the model checks the underlying read instead.
		_, _, _ = lock.Holder(o.ctx, judgedGet{s, o}, o.key)
	}},
})

// A taker is lock.Acquire or lock.Try.
type taker func(context.Context, kvstore.KV, string, time.Duration) (*lock.Lock, error)

func withNote(take func(context.Context, kvstore.KV, string, time.Duration, []byte) (*lock.Lock, error)) taker {
	return func(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration) (*lock.Lock, error) {
		return take(ctx, kv, name, ttl, []byte("note"))
	}
}

// A judgedGet is a store that records the result of Get in an op.
type judgedGet struct {
	store
	op *op
}

func (j judgedGet) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	it, err := j.store.Get(ctx, key, opts...)
	j.op.got(it, err)
	return it, err
}

// hold takes a lock, keeps it for about one renewal, and releases it.
func (o *op) hold(ctx context.Context, take taker) {
	ttl := max(lock.MinTTL, 24*o.pace).Truncate(time.Millisecond)
	l, err := take(ctx, o.inParts(), o.key, ttl)
	if err != nil {
		return
	}
	written := func(part *op) bool { return part.answer == done && part.version.Clock().Max().Stamp == l.Token() }
	if !slices.ContainsFunc(o.withVersions(), written) {
		o.T.Errorf("%s has given a lock whose token is that of no acknowledged write", o.row.name)
	}
	time.Sleep(o.dice.upTo(ttl / 3))
	_ = l.Release(o.ctx) // Other callers overwrite the key, so the lock is often lost.
}
