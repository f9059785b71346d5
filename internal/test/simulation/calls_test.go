//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/lock"
)

// A call is an operation on one kind of key. Its function records in the op what it tried and found, and returns an
// error only if the store gave no answer.
type call struct {
	name string
	on   kind
	do   func(ctx context.Context, c *caller, o *op) error
}

func (c call) String() string { return c.name }

var calls = []call{
	{"get", register, read},
	{"put", register, put},
	{"delete", register, remove},
	{"get many", register, getMany},
	{"batch", register, batch},
	{"put if absent", register, putIfAbsent},
	{"put if unchanged", register, ifUnchanged(false)},
	{"delete if unchanged", register, ifUnchanged(true)},
	{"update", register, update(0)},
	{"slow update", register, update(150 * time.Millisecond)},
	{"touch", register, touch},
	{"scan", register, scan},
	{"watch", register, watch},

	{"count", counter, count},
	{"read counter", counter, read},
	{"drain counter", counter, drain},
	{"touch counter", counter, touch},

	{"add element", set, addElement},
	{"remove element", set, removeElement},
	{"read set", set, read},
	{"drain set", set, drain},
	{"touch set", set, touch},

	{"try lock", mutex, hold(lock.Try)},
	{"acquire lock", mutex, hold(lock.Acquire)},
}

func read(ctx context.Context, c *caller, o *op) error {
	it, err := c.kv.Get(ctx, o.key.name, o.level)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	o.saw = c.see(o, it)
	c.learn(o, o.saw.value, it.Version)
	return nil
}

func put(ctx context.Context, c *caller, o *op) error {
	return c.send(ctx, o, write{value: o.value()}, o.writeLevel())
}

func remove(ctx context.Context, c *caller, o *op) error {
	return c.send(ctx, o, write{}, o.writeLevel())
}

func putIfAbsent(ctx context.Context, c *caller, o *op) error {
	o.name, o.level = "put if absent", kvstore.Strong
	return c.send(ctx, o, write{over: &sight{}, value: o.value()}, kvstore.IfAbsent)
}

func ifUnchanged(deletes bool) func(context.Context, *caller, *op) error {
	return func(ctx context.Context, c *caller, o *op) error {
		known, ok := recent(c, &o.key.known)
		if !ok || c.oneIn(4) {
			return putIfAbsent(ctx, c, o)
		}
		w := write{over: &sight{value: string(known.Value), undated: true}}
		if !deletes {
			w.value = o.value()
		}
		o.level = kvstore.Strong
		return c.send(ctx, o, w, kvstore.IfUnchanged(known.Version))
	}
}

// send puts or deletes the key. A write whose condition fails is recorded as a read.
func (c *caller) send(ctx context.Context, o *op, w write, how kvstore.WriteOption) (err error) {
	o.writes = []write{w}
	if w.value == "" {
		err = c.kv.Delete(ctx, o.key.name, how, c.drawSloppy(o))
	} else {
		var v kvstore.Version
		v, err = c.kv.Put(ctx, o.key.name, c.s.padded(w.value), how, c.drawTTL(o), c.drawSloppy(o))
		if err == nil {
			o.version = v.Clock().Max()
			c.learn(o, w.value, v)
		}
	}
	conflict, refused := errors.AsType[*kvstore.ConflictError](err)
	if !refused || w.over == nil || kvstore.OutcomeOf(err) != kvstore.NotApplied {
		return err
	}
	o.writes, o.refused, o.ttl, o.saw = nil, w.value, 0, c.see(o, conflict.Item)
	if o.saw.value == w.over.value && !o.key.loose {
		c.s.violates(o, "conditions", "the condition holds, and the write is refused")
	}
	c.learn(o, o.saw.value, conflict.Item.Version)
	return nil
}

var errLeftAlone = errors.New("the function writes nothing")

// update returns an Update call whose callback may sleep for up to the given time, and then writes, deletes or
// declines.
func update(slow time.Duration) func(context.Context, *caller, *op) error {
	return func(ctx context.Context, c *caller, o *op) error {
		if !o.majority() {
			o.level = kvstore.Quorum
		}
		ttl, answer := c.drawTTL(o), oneOf(c.dice, nil, nil, nil, nil, nil, kvstore.DeleteKey, errLeftAlone)
		if ttl == nil && c.oneIn(2) {
			ttl, o.keepTTL = kvstore.KeepTTL, true
		}
		var seen *sight
		it, err := c.kv.Update(ctx, o.key.name, func(it kvstore.Item) ([]byte, error) {
			if slow > 0 && c.oneIn(4) {
				nap := c.upTo(slow)
				o.callbacks += nap
				time.Sleep(nap)
			}
			seen = c.see(o, it)
			w := write{over: seen}
			if answer == nil {
				w.value = o.value()
			}
			if answer != errLeftAlone {
				o.writes = append(o.writes, w)
			}
			return c.s.padded(w.value), answer
		}, o.level, ttl)
		if errors.Is(err, errLeftAlone) {
			o.saw, o.ttl, o.keepTTL = seen, 0, false
			return nil
		}
		if err == nil {
			o.version = it.Version.Clock().Max()
			c.learn(o, o.writes[len(o.writes)-1].value, it.Version)
		}
		return err
	}
}

func touch(ctx context.Context, c *caller, o *op) error {
	o.level, o.touch, o.ttl = kvstore.Strong, true, c.around(longTTL)
	if o.key.kind == register && slices.Contains(c.act.ttls, briefTTL) {
		o.ttl = c.around(briefTTL)
	}
	err := c.kv.Touch(ctx, o.key.name, o.ttl)
	if errors.Is(err, kvstore.ErrNotFound) {
		o.touch, o.ttl, o.saw = false, 0, c.see(o, kvstore.Item{})
		return nil
	}
	return err
}

// errorOf returns the error for the i-th key of a multi-key call.
func errorOf(err error, i int) error {
	many, ok := errors.AsType[*kvstore.BatchError](err)
	if !ok {
		return err
	}
	for _, f := range many.Failed {
		if f.Index == i {
			return f.Err
		}
	}
	return nil
}

// A multi-key call records one op per key, and leaves its own op empty.

func getMany(ctx context.Context, c *caller, o *op) error {
	o.waits = true
	keys := c.drawKeys(register, 3)
	var names []string
	for _, k := range keys {
		names = append(names, k.name)
	}
	items, err := c.kv.GetMany(ctx, names, o.level)
	for i, k := range keys {
		if one := o.sibling(k); errorOf(err, i) == nil {
			one.saw = c.see(one, items[i])
			c.file(one, nil)
		}
	}
	return err
}

func batch(ctx context.Context, c *caller, o *op) error {
	o.waits = true
	keys := c.drawKeys(register, 3)
	if o.notStrong(); !o.majority() && slices.ContainsFunc(keys, func(k *key) bool { return !k.loose }) {
		o.level = kvstore.Quorum
	}
	var b kvstore.Batch
	var ops []*op
	for _, k := range keys {
		one, w := o.sibling(k), write{}
		if c.oneIn(3) {
			b.Delete(k.name)
		} else {
			w.value = one.value()
			b.Put(k.name, c.s.padded(w.value), c.drawTTL(one))
		}
		one.writes = []write{w}
		ops = append(ops, one)
	}
	err := c.kv.Apply(ctx, &b, o.level)
	for i, one := range ops {
		c.file(one, errorOf(err, i))
	}
	return err
}

func scan(ctx context.Context, c *caller, o *op) error {
	o.waits, o.lagging, o.session = true, true, nil
	items := map[string]kvstore.Item{}
	for it, err := range c.kv.Scan(ctx, kvstore.Prefix(string(register)), o.notStrong().level) {
		if err != nil {
			return err
		}
		if _, twice := items[it.Key]; twice {
			c.s.violates(o, "scans", "it lists twice "+it.Key)
		}
		items[it.Key] = it
	}
	for _, k := range c.drawKeys(register, 8) {
		one := o.sibling(k)
		one.saw = c.see(one, items[k.name])
		c.file(one, nil)
	}
	return nil
}

// watch watches the key for a while. A reported value is checked like a Quorum read that began with the value's
// write. A CaughtUp event is checked like a scan that began at AsOf.
func watch(ctx context.Context, c *caller, o *op) error {
	o.waits, o.level, o.session = true, kvstore.Quorum, nil
	ctx, cancel := context.WithTimeout(ctx, c.upTo(oneOf(c.dice, 100*time.Millisecond, 1500*time.Millisecond)))
	defer cancel()
	state, last := &sight{}, kvstore.Version{}
	for e, err := range c.kv.Watch(ctx, kvstore.Key(o.key.name), kvstore.Heartbeat) {
		if err != nil && ctx.Err() == nil {
			return err
		}
		told := o.sibling(o.key)
		switch {
		case err != nil, e.Kind == kvstore.Stale:
			continue
		case e.Kind == kvstore.CaughtUp:
			told.name, told.start, told.lagging = caughtUp, max(o.start, e.AsOf.Sub(c.s.epoch)), true
		case e.Kind == kvstore.Stored:
			told.name, told.start, state = toldByWatch, 0, c.see(o, e.Item)
			if e.Version.Clock().Max().Less(last.Clock().Max()) && !o.key.loose {
				c.s.violates(told, "watches", "the watch goes back")
			}
			last = e.Version
		default:
			state = &sight{}
			continue
		}
		told.saw = state
		c.file(told, nil)
	}
	return nil
}

const toldByWatch, caughtUp = "watched value", "caught up"

func count(ctx context.Context, c *caller, o *op) error {
	o.added = amounts{"": 1 + c.Int64N(100)}
	tally, level := c.counter(o.key), o.notStrong().writeLevel()
	if c.drawStep(o) {
		return c.changeInStep(ctx, o, crdt.Mutation{Kind: crdt.CounterKind, Delta: o.added[""]})
	}
	if c.oneIn(2) {
		return tally.Add(ctx, o.added[""], level)
	}
	repeats, id := c.mayRepeat(o.key), kvstore.RequestID(o.value())
	sum, err := tally.AddAndGet(ctx, o.added[""], level, id)
	if err == nil {
		o.sum = sum
	}
	for repeats && c.oneIn(2) {
		o.waits = true
		c.connect()
		again := c.counter(o.key).Add(ctx, o.added[""], level, id)
		if again == nil || kvstore.OutcomeOf(err) == kvstore.NotApplied {
			err = again
		}
	}
	return err
}

// mayRepeat counts one request ID for the counter k. It reports whether the request may be repeated, which requires
// the counter to remember the ID until the call ends.
func (c *caller) mayRepeat(k *key) bool {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	k.requests++
	return k.repeated && k.requests < crdt.MaxRequests/2
}

func addElement(ctx context.Context, c *caller, o *op) error {
	o.name, o.added = "add element", amounts{o.value(): 1}
	c.s.mu.Lock()
	o.key.elements = append(o.key.elements, o.value())
	c.s.mu.Unlock()
	level := o.notStrong().writeLevel()
	if c.drawStep(o) {
		return c.changeInStep(ctx, o, crdt.Mutation{Kind: crdt.SetKind, Add: []string{o.value()}})
	}
	return c.set(o.key).Add(ctx, o.value(), level)
}

func removeElement(ctx context.Context, c *caller, o *op) error {
	element, ok := recent(c, &o.key.elements)
	if !ok || c.oneIn(4) {
		return addElement(ctx, c, o)
	}
	o.removed = element
	level := o.notStrong().writeLevel()
	if c.drawStep(o) {
		return c.changeInStep(ctx, o, crdt.Mutation{Kind: crdt.SetKind, Drop: []string{element}})
	}
	return c.set(o.key).Remove(ctx, element, level)
}

// drain reads and deletes a counter or set in one Update. It only reads a key that allows weak writes, because a
// change below a majority may resurrect deleted data. It also only reads a counter that must keep its request IDs.
func drain(ctx context.Context, c *caller, o *op) error {
	if o.key.loose || o.key.repeated {
		o.name = "get"
		return read(ctx, c, o)
	}
	_, err := c.kv.Update(ctx, o.key.name, func(it kvstore.Item) ([]byte, error) {
		o.writes = append(o.writes, write{over: c.see(o, it)})
		return nil, kvstore.DeleteKey
	}, o.writeLevel())
	return err
}

// lockTTL is more than three times the maximum clock skew.
const lockTTL = 3 * time.Second

// hold returns a call that takes a lock and releases it, sometimes after a renewal.
func hold(take func(context.Context, kvstore.KV, string, time.Duration) (*lock.Lock, error)) func(context.Context, *caller, *op) error {
	return func(ctx context.Context, c *caller, o *op) error {
		o.waits, o.level = true, kvstore.Strong
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		l, err := take(ctx, c.kv, o.key.name, lockTTL)
		if errors.Is(err, lock.ErrHeld) {
			return nil
		} else if err != nil {
			return err
		}
		k := o.key
		c.s.mu.Lock()
		earlier, released := k.holder, k.released
		k.holder, k.released = l, false
		c.s.mu.Unlock()
		if earlier != nil && !released && earlier.Context().Err() == nil {
			c.s.violates(o, "locks", fmt.Sprint("two have the lock at ", c.s.Now()))
		}
		if earlier != nil && l.Token() <= earlier.Token() {
			c.s.violates(o, "locks", fmt.Sprintf("the token %d follows %d", l.Token(), earlier.Token()))
		}
		time.Sleep(c.upTo(oneOf(c.dice, c.act.think, c.act.think, c.act.think, lockTTL/3)))
		c.s.mu.Lock()
		k.released = k.released || k.holder == l
		c.s.mu.Unlock()
		return l.Release(context.Background())
	}
}
