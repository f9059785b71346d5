package kvstore

import (
	"bytes"
	"context"
	"fmt"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/redishash"
)

// A Map is a collection of named fields that any node can modify. Each field is a counter, set or register, and
// merges concurrent changes independently. A field is identified by its name and kind, so a counter and a set may
// have the same name. A field is created by its first change, and a set disappears with its last element.
// Removing the last field deletes the map's key, unless the key has an expiry.
//
// A counter and a register of the same name are separate fields too. [Map.Get], [Map.Put], [Map.Delete] and [Map.All]
// instead give each name one value, as in a Redis hash. Use them for a map that Redis clients share.
//
// A Map is a cheap handle and caches no data. Each change to a field reads and rewrites the whole map; see
// [Set.Update]. A remote client that reads one field normally receives only that field.
type Map struct{ at crdtLocation }

// Map returns the map at key.
func (db *DB) Map(key string) Map { return crdtFactory{db}.Map(key) }

// Counter returns the map's counter with the given name. Field names have at most crdt.MaxNameBytes (4 KiB).
//
// A register of that name is a separate field, and hides the counter from [Map.Get] and Redis. To set a count, use
// [Map.Put].
func (m Map) Counter(name string) Counter { return Counter{m.at.withField(name, crdt.CounterKind)} }

// Set returns the map's set with the given name.
func (m Map) Set(name string) Set { return Set{m.at.withField(name, crdt.SetKind)} }

// Register returns the map's register with the given name.
//
// A counter of that name, in which Redis stores an integer, is a separate field that the register neither reads nor
// replaces. [Map.Get] and [Map.Put] cover both.
func (m Map) Register(name string) Register { return Register{m.at.withField(name, crdt.RegisterKind)} }

// Remove removes a field from the map. Set elements and register values written concurrently survive.
//
// A counter is stored as one subtotal per node. If a node adds to the counter concurrently, its whole subtotal
// survives the removal. That subtotal may include what nodes counted before they restarted; see [Counter.Add].
//
// Removing the last field deletes the map's key, unless the key has an expiry.
func (m Map) Remove(ctx context.Context, f crdt.Field, opts ...ChangeOption) error {
	p := m.at
	p.field = f
	return applyMutation(ctx, p, crdt.Mutation{Remove: true}, opts)
}

// State reads the whole map at the consistency level in opts, or at Options.Read by default. Use the result's
// Fields and Field methods to inspect it. An absent key is an empty map, not an error. Besides the other errors of
// Get, State can return ErrWrongType.
func (m Map) State(ctx context.Context, opts ...GetOption) (crdt.State, error) {
	it, err := m.at.getItem(ctx, opts)
	if err != nil {
		return crdt.State{}, err
	}
	// The caller may keep the state or a field, which only crdt.Decode makes cheap.
	if state, _ := crdt.Decode(it.Value); state.Kind() == crdt.MapKind && it.siblings == nil {
		return state, nil
	}
	merged, err := m.at.stateFromItem(it)
	if merged.Kind() == 0 {
		return merged, err
	}
	return crdt.Decode(merged.Append(nil))
}

// A Register is a field of a Map that holds a byte value. It keeps all concurrently written values until the next
// Put.
type Register struct{ at crdtLocation }

// Put replaces the register's values, except for those written concurrently. It uses the consistency level in opts,
// or Options.Write by default. It returns the same errors as [Set.Update], and is safe to retry.
//
// Put leaves a counter of the same name in place; [Map.Put] replaces that too.
func (r Register) Put(ctx context.Context, value []byte, opts ...ChangeOption) error {
	return applyMutation(ctx, r.at, crdt.Mutation{Value: value}, opts)
}

// Value returns the register's value with the latest timestamp. It reads at the consistency level in opts, or at
// Options.Read by default. It returns ErrNotFound if the register is empty, and ErrWrongType if the key does not
// hold a map. It does not see a counter of the same name; [Map.Get] does.
func (r Register) Value(ctx context.Context, opts ...GetOption) ([]byte, error) {
	all, err := r.Values(ctx, opts...)
	switch {
	case err != nil:
		return nil, err
	case len(all) == 0:
		return nil, fmt.Errorf("%w: field %q of %s", ErrNotFound, r.at.field.Name, QuoteKey(r.at.key))
	}
	return all[0], nil
}

// Values returns all of the register's concurrently written values, newest first. The caller may keep and modify
// them.
func (r Register) Values(ctx context.Context, opts ...GetOption) ([][]byte, error) {
	state, err := r.at.readState(ctx, opts)
	values := state.Values()
	for i := range values {
		// Copy the value, or it would keep the whole map in memory.
		values[i] = bytes.Clone(values[i])
	}
	return values, err
}

// Counters returns the values of all counters in the map, by name. It can return ErrOverflow and the errors of
// [Map.State].
func (m Map) Counters(ctx context.Context, opts ...GetOption) (map[string]int64, error) {
	return readFieldsOfKind(ctx, m, crdt.CounterKind, opts, crdt.State.Count)
}

// Sets returns the elements of all sets in the map, by name.
func (m Map) Sets(ctx context.Context, opts ...GetOption) (map[string][]string, error) {
	return readFieldsOfKind(ctx, m, crdt.SetKind, opts, func(s crdt.State) ([]string, error) { return s.Elements(), nil })
}

// Registers returns the newest value of each register in the map, by name. [Map.All] includes the counters.
func (m Map) Registers(ctx context.Context, opts ...GetOption) (map[string][]byte, error) {
	return readFieldsOfKind(ctx, m, crdt.RegisterKind, opts, func(s crdt.State) ([]byte, error) { return bytes.Clone(s.Values()[0]), nil })
}

// RemoveCounter removes the named counter, but not a register of that name; [Map.Delete] removes both. See
// [Map.Remove].
func (m Map) RemoveCounter(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.CounterKind}, opts...)
}

// RemoveSet removes the named set. See [Map.Remove].
func (m Map) RemoveSet(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.SetKind}, opts...)
}

// RemoveRegister removes the named register, but not a counter of that name; [Map.Delete] removes both. See
// [Map.Remove].
func (m Map) RemoveRegister(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.RegisterKind}, opts...)
}

func readFieldsOfKind[T any](
	ctx context.Context, m Map, kind crdt.Kind, opts []GetOption, content func(crdt.State) (T, error),
) (map[string]T, error) {
	state, err := m.at.readState(ctx, opts)
	if err != nil {
		return nil, err
	}
	all := map[string]T{}
	for _, f := range state.Fields() {
		if f.Kind != kind {
			continue
		}
		field, _ := state.Field(f)
		if all[f.Name], err = content(field); err != nil {
			return nil, errs.FromCRDTError(m.at.key, err)
		}
	}
	return all, nil
}

// Get returns the value of the named field, like Redis's HGET. A counter is returned as decimal text. If the name has
// both a register and a counter, Get returns the register. It does not see sets. The caller may keep and modify the
// result.
//
// Get returns ErrNotFound if the field or the key is absent. It can also return ErrOverflow, like [Counter.Value], and
// the errors of [Map.State].
func (m Map) Get(ctx context.Context, name string, opts ...GetOption) ([]byte, error) {
	m.at.only = name
	hash, err := m.hashFromItem(m.at.withField(name, crdt.ScalarKind).getItem(ctx, opts))
	if err != nil {
		return nil, err
	}
	return m.copyFieldValue(hash, name)
}

// All returns the value of every field that [Map.Get] finds, like Redis's HGETALL. An absent key is an empty map.
func (m Map) All(ctx context.Context, opts ...GetOption) (map[string][]byte, error) {
	hash, err := m.hashFromItem(m.at.getItem(ctx, opts))
	if err != nil {
		return nil, err
	}
	all := make(map[string][]byte, hash.Len())
	for _, name := range redishash.FieldNames(hash) {
		if all[name], err = m.copyFieldValue(hash, name); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// Put sets the named field to value, like Redis's HSET. An int64 in its shortest decimal form, such as "42", is stored
// as a counter, to which [Map.Counter] can add. Any other value is stored as a register. The same write removes the
// other of the two, so no old value stays hidden. A set of that name is left alone.
//
// Put is always atomic, so it raises a consistency level below a majority to Quorum. Otherwise it has the options and
// errors of [Set.Update].
func (m Map) Put(ctx context.Context, name string, value []byte, opts ...ChangeOption) error {
	m.at.growStackIfDBIsInProcess()
	return applyMutation(ctx, m.at.withField(name, crdt.ScalarKind), crdt.Mutation{Value: value}, opts)
}

// Delete removes the named field, whether it is a counter, a register or both, like Redis's HDEL. An absent field is
// not an error. Delete has the options and errors of [Map.Put], and treats an emptied map as [Map.Remove] does.
func (m Map) Delete(ctx context.Context, name string, opts ...ChangeOption) error {
	m.at.growStackIfDBIsInProcess()
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.ScalarKind}, opts...)
}

// hashFromItem decodes the result of getItem. Unlike State, it treats an empty string as another type, as Redis does.
func (m Map) hashFromItem(it Item, err error) (crdt.State, error) {
	switch {
	case err != nil:
		return crdt.State{}, err
	case it.found && len(it.Value) == 0:
		return crdt.State{}, errs.FromCRDTError(m.at.key, crdt.ErrMalformed)
	}
	return m.at.stateFromItem(it)
}

func (m Map) copyFieldValue(hash crdt.State, name string) ([]byte, error) {
	value, err := redishash.FieldValue(hash, name)
	switch {
	case err != nil:
		return nil, errs.FromCRDTError(m.at.key, err)
	case value == nil:
		return nil, fmt.Errorf("%w: field %q of %s", ErrNotFound, name, QuoteKey(m.at.key))
	}
	return bytes.Clone(value), nil
}
