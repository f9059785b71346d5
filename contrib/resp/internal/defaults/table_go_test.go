//go:build system || invariants

package defaults

import (
	"errors"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

// A store is a node or the Go client.
type store interface {
	kvstore.Store
	kvstore.MutateGetter
}

// A storeCall is a row of the call table that is not yet bound to a node or the client.
type storeCall struct {
	name  string
	class class
	suits kind
	needs need
	rule  rule
	run   func(o *op, s store)
}

// through converts calls to rows that use the access path w, and prefixes their names with the receiver.
func through(w way, receiver string, calls []storeCall) (rows []*row) {
	for _, c := range calls {
		run := func(o *op) { c.run(o, o.store()) }
		rows = append(rows, &row{name: receiver + "." + c.name, class: c.class, suits: c.suits, needs: c.needs, rule: c.rule, way: w, run: run})
	}
	return rows
}

var storeCalls = slices.Concat(readCalls, writeCalls, updateCalls, counterCalls, setCalls, mapCalls)

var readCalls = []storeCall{
	{"Get", plainRead, plain, anyKey, look, func(o *op, s store) { o.got(s.Get(o.ctx, o.key)) }},
	{"Get Strong", strongRead, plain, anyKey, look, func(o *op, s store) { o.got(s.Get(o.ctx, o.key, kvstore.Strong)) }},
	{"GetMany", plainRead, plain, anyKey, look, func(o *op, s store) { o.gotFirst(s.GetMany(o.ctx, []string{o.key, "other"})) }},
	{"GetMany Strong", strongRead, plain, anyKey, look, func(o *op, s store) {
		o.gotFirst(s.GetMany(o.ctx, []string{o.key}, kvstore.Strong))
	}},
	{"Scan Prefix", scan, plain, ordinaryKey, look, func(o *op, s store) { o.scanned(s.Scan(o.ctx, kvstore.Prefix(o.key))) }},
	{"Scan Group", scan, plain, groupKey, look, func(o *op, s store) { o.scanned(s.Scan(o.ctx, o.group)) }},
	{"Scan Group Prefix", scan, plain, groupKey, look, func(o *op, s store) {
		_, name, _ := kvstore.SplitKey(o.key)
		o.scanned(s.Scan(o.ctx, o.group, kvstore.Prefix(name)))
	}},
	{"Scan Group KeysOnly", scan, plain, groupKey, look, func(o *op, s store) {
		o.scanned(s.Scan(o.ctx, o.group, kvstore.KeysOnly))
		o.saw.content, o.saw.siblings = nil, nil // A KeysOnly scan reports only the expiry.
	}},
	{"Watch Key", watch, plain, anyKey, look, func(o *op, s store) { o.follow(s.Watch(o.watching(), kvstore.Key(o.key))) }},
	{"Watch Group", watch, plain, groupKey, look, func(o *op, s store) { o.follow(s.Watch(o.watching(), o.group)) }},
}

// nodeCalls are the calls that DB has and the client lacks.
var nodeCalls = []storeCall{
	{"Pages", scan, plain, groupKey, look, func(o *op, _ store) { o.scanned(itemsOf(o.host.db.Pages(o.ctx, 0, o.group))) }},
}

var writeCalls = []storeCall{
	{"Put", plainWrite, plain, anyKey, put, func(o *op, s store) { o.wrote(s.Put(o.ctx, o.key, o.newValue())) }},
	{"Put TTL", plainWrite, plain, anyKey, put, func(o *op, s store) { o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.withTTL())) }},
	{"Put ExpiresAt", plainWrite, plain, anyKey, put, func(o *op, s store) { o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.expiresAt())) }},
	{"Put KeepTTL", strongWrite, plain, anyKey, put, func(o *op, s store) { o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.keepTTL())) }},
	{"Put Strong", strongWrite, plain, anyKey, put, func(o *op, s store) { o.wrote(s.Put(o.ctx, o.key, o.newValue(), kvstore.Strong)) }},
	{"Put IfAbsent TTL", strongWrite, absent, anyKey, ifAbsent(put), func(o *op, s store) {
		o.wrote(s.Put(o.ctx, o.key, o.newValue(), kvstore.IfAbsent, o.withTTL()))
	}},
	{"Put IfUnchanged", strongWrite, plain, knownVersion, put, func(o *op, s store) {
		o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.ifUnchanged()))
	}},
	{"Put IfUnchanged KeepTTL TTL", strongWrite, plain, knownVersion, put, func(o *op, s store) {
		o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.ifUnchanged(), o.keepTTL(), o.withTTL()))
	}},
	{"Put Replaces", causalWrite, plain, knownVersion, put, func(o *op, s store) {
		o.wrote(s.Put(o.ctx, o.key, o.newValue(), o.replaces()))
	}},
	{"Delete", plainWrite, plain, anyKey, remove, func(o *op, s store) { o.ended(s.Delete(o.ctx, o.key)) }},
	{"Delete Strong", strongWrite, plain, anyKey, remove, func(o *op, s store) { o.ended(s.Delete(o.ctx, o.key, kvstore.Strong)) }},
	{"Delete IfAbsent", strongWrite, absent, anyKey, ifAbsent(remove), func(o *op, s store) { o.ended(s.Delete(o.ctx, o.key, kvstore.IfAbsent)) }},
	{"Delete IfUnchanged", strongWrite, plain, knownVersion, remove, func(o *op, s store) { o.ended(s.Delete(o.ctx, o.key, o.ifUnchanged())) }},
	{"Delete Replaces", causalWrite, plain, knownVersion, remove, func(o *op, s store) { o.ended(s.Delete(o.ctx, o.key, o.replaces())) }},
	{"Touch", strongWrite, plain, anyKey, touch, func(o *op, s store) { o.touched(s.Touch(o.ctx, o.key, o.newTTL())) }},
	{"Apply Batch.Put TTL", plainWrite, plain, anyKey, put, func(o *op, s store) {
		var b kvstore.Batch
		b.Put(o.key, o.newValue(), o.withTTL())
		o.ended(s.Apply(o.ctx, &b))
	}},
	{"Apply Batch.Put Replaces", causalWrite, plain, knownVersion, put, func(o *op, s store) {
		var b kvstore.Batch
		b.Put(o.key, o.newValue(), o.replaces())
		o.ended(s.Apply(o.ctx, &b))
	}},
	{"Apply Batch.Delete", plainWrite, plain, anyKey, remove, func(o *op, s store) {
		var b kvstore.Batch
		b.Delete(o.key)
		o.ended(s.Apply(o.ctx, &b))
	}},
	{"Scan Group.DeleteAll", scan, plain, groupKey, look, func(o *op, _ store) {
		_ = o.group.DeleteAll(o.ctx, o.inParts()) // The ops of the sub-calls record the errors.
	}},
}

// errDeclined is returned by an Update callback that chooses not to write.
var errDeclined = errors.New("declined")

var updateCalls = []storeCall{
	{"Update", strongWrite, plain, anyKey, update, func(o *op, s store) { o.updated(s.Update(o.ctx, o.key, o.succeed())) }},
	{"Update Strong TTL", strongWrite, plain, anyKey, update, func(o *op, s store) {
		o.updated(s.Update(o.ctx, o.key, o.succeed(), kvstore.Strong, o.withTTL()))
	}},
	{"Update KeepTTL, declined if absent", strongWrite, plain, anyKey, ifPresent(update), func(o *op, s store) {
		o.updated(s.Update(o.ctx, o.key, unlessAbsent(o.succeed()), o.keepTTL()))
	}},
	{"Update DeleteKey, declined if absent", strongWrite, plain, anyKey, ifPresent(remove), func(o *op, s store) {
		_, err := s.Update(o.ctx, o.key, unlessAbsent(func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey }))
		o.ended(err)
	}},
}

// succeed returns an Update callback that writes the successor of the current value.
func (o *op) succeed() func(kvstore.Item) ([]byte, error) {
	delta := o.newDelta()
	return func(it kvstore.Item) ([]byte, error) { return []byte(successor(contentOfItem(it), delta)), nil }
}

func unlessAbsent(change func(kvstore.Item) ([]byte, error)) func(kvstore.Item) ([]byte, error) {
	return func(it kvstore.Item) ([]byte, error) {
		if !it.Found() {
			return nil, errDeclined
		}
		return change(it)
	}
}

var counterCalls = []storeCall{
	{"Counter.Value", plainRead, counter, anyKey, reading(counter, itsCount), func(o *op, s store) { o.told(s.Counter(o.key).Value(o.ctx)) }},
	{"Counter.Add", strongWrite, counter, anyKey, changing(counter, addDelta), func(o *op, s store) {
		o.ended(s.Counter(o.key).Add(o.ctx, o.newDelta()))
	}},
	{"Counter.Add RequestID TTL", strongWrite, counter, anyKey, changing(counter, addDelta), func(o *op, s store) {
		o.ended(s.Counter(o.key).Add(o.ctx, o.newDelta(), o.requestID(), o.withTTL()))
	}},
	{"Counter.AddAndGet RequestID", strongWrite, counter, anyKey, telling(changing(counter, addDelta), itsCount), func(o *op, s store) {
		o.told(s.Counter(o.key).AddAndGet(o.ctx, o.newDelta(), o.requestID()))
	}},
	{"Counter.AddAndGet TTLIfNone", strongWrite, counter, anyKey, telling(changing(counter, addDelta), itsCount), func(o *op, s store) {
		o.told(s.Counter(o.key).AddAndGet(o.ctx, o.newDelta(), o.ttlIfNone()))
	}},
	{"Mutate", strongWrite, counter, anyKey, changing(counter, addDelta), func(o *op, s store) {
		o.ended(s.Mutate(o.ctx, o.key, crdt.Mutation{Kind: crdt.CounterKind, Delta: o.newDelta()}, kvstore.Default))
	}},
}

var setCalls = []storeCall{
	{"Set.Elements", plainRead, set, anyKey, reading(set, itsElements), func(o *op, s store) {
		elements, err := s.Set(o.key).Elements(o.ctx)
		o.told(lettersOf(elements...), err)
	}},
	{"Set.Contains", plainRead, set, anyKey, reading(set, hasElement), func(o *op, s store) { o.told(s.Set(o.key).Contains(o.ctx, o.toAsk())) }},
	{"Set.Add", strongWrite, set, anyKey, changing(set, changeElements), func(o *op, s store) { o.ended(s.Set(o.key).Add(o.ctx, o.toAdd())) }},
	{"Set.Remove", strongWrite, set, anyKey, changing(set, changeElements), func(o *op, s store) {
		o.ended(s.Set(o.key).Remove(o.ctx, o.toRemove()))
	}},
	{"Set.Update TTL", strongWrite, set, anyKey, changing(set, changeElements), func(o *op, s store) {
		o.ended(s.Set(o.key).Update(o.ctx, []string{o.toAdd()}, []string{o.toRemove()}, o.withTTL()))
	}},
	{"MutateAndGet", strongWrite, set, anyKey, telling(changing(set, changeElements), itsElements), func(o *op, s store) {
		it, err := s.MutateAndGet(o.ctx, o.key, crdt.Mutation{Kind: crdt.SetKind, Drop: []string{o.toRemove()}}, kvstore.Default)
		o.told(contentOfItem(it).elements, err)
		if err == nil && it.Found() {
			o.remember(it.Version)
		}
	}},
}

var mapCalls = []storeCall{
	{"Map.State", plainRead, record, anyKey, reading(record, itsContent), func(o *op, s store) {
		state, err := s.Map(o.key).State(o.ctx)
		o.told(contentOfState(state), err)
	}},
	{"Map.Counters", plainRead, record, anyKey, reading(record, itsCount), func(o *op, s store) {
		counts, err := s.Map(o.key).Counters(o.ctx)
		o.told(counts[counterField], err)
	}},
	{"Map.Sets", plainRead, record, anyKey, reading(record, itsElements), func(o *op, s store) {
		sets, err := s.Map(o.key).Sets(o.ctx)
		o.told(lettersOf(sets[setField]...), err)
	}},
	{"Map.Registers", plainRead, record, anyKey, reading(record, itsRegister), func(o *op, s store) {
		registers, err := s.Map(o.key).Registers(o.ctx)
		o.told(string(registers[registerField]), err)
	}},
	{"Map.Get", plainRead, record, anyKey, reading(record, itsRegister), func(o *op, s store) {
		text, err := s.Map(o.key).Get(o.ctx, registerField)
		o.told(string(text), unlessNotFound(err))
	}},
	{"Map.All", plainRead, record, anyKey, reading(record, itsCount), func(o *op, s store) {
		fields, err := s.Map(o.key).All(o.ctx)
		count, _ := crdt.ParseCount(fields[counterField])
		o.told(count, err)
	}},
	{"Map.Put", strongWrite, record, anyKey, changing(record, assignCount), func(o *op, s store) {
		o.ended(s.Map(o.key).Put(o.ctx, counterField, o.newValue()))
	}},
	{"Map.Delete", strongWrite, record, anyKey, changing(record, removeField(crdt.CounterKind)), func(o *op, s store) {
		o.ended(s.Map(o.key).Delete(o.ctx, counterField))
	}},
	{"Map.Register.Value", plainRead, record, anyKey, reading(record, itsRegister), func(o *op, s store) {
		text, err := s.Map(o.key).Register(registerField).Value(o.ctx)
		o.told(string(text), unlessNotFound(err))
	}},
	{"Map.Register.Values", plainRead, record, anyKey, reading(record, itsRegister), func(o *op, s store) {
		texts, err := s.Map(o.key).Register(registerField).Values(o.ctx)
		o.told(string(slices.Concat(texts...)), err)
	}},
	{"Map.Register.Put", strongWrite, record, anyKey, changing(record, assignRegister), func(o *op, s store) {
		o.ended(s.Map(o.key).Register(registerField).Put(o.ctx, o.newValue()))
	}},
	{"Map.Counter.AddAndGet RequestID", strongWrite, record, anyKey, telling(changing(record, addDelta), itsCount), func(o *op, s store) {
		o.told(s.Map(o.key).Counter(counterField).AddAndGet(o.ctx, o.newDelta(), o.requestID()))
	}},
	{"Map.Set.Update TTLIfNone", strongWrite, record, anyKey, changing(record, changeElements), func(o *op, s store) {
		o.ended(s.Map(o.key).Set(setField).Update(o.ctx, []string{o.toAdd()}, []string{o.toRemove()}, o.ttlIfNone()))
	}},
	{"Map.Remove TTL", strongWrite, record, anyKey, changing(record, removeField(crdt.RegisterKind)), func(o *op, s store) {
		o.ended(s.Map(o.key).Remove(o.ctx, crdt.Field{Name: registerField, Kind: crdt.RegisterKind}, o.withTTL()))
	}},
	{"Map.RemoveCounter", strongWrite, record, anyKey, changing(record, removeField(crdt.CounterKind)), func(o *op, s store) {
		o.ended(s.Map(o.key).RemoveCounter(o.ctx, counterField))
	}},
	{"Map.RemoveSet", strongWrite, record, anyKey, changing(record, removeField(crdt.SetKind)), func(o *op, s store) {
		o.ended(s.Map(o.key).RemoveSet(o.ctx, setField))
	}},
	{"Map.RemoveRegister", strongWrite, record, anyKey, changing(record, removeField(crdt.RegisterKind)), func(o *op, s store) {
		o.ended(s.Map(o.key).RemoveRegister(o.ctx, registerField))
	}},
}
