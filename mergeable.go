package kvstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Mergeable gives values that merge by themselves. It stands beside KV: a DB has it, and so
// have the nodes of kvtest.
type Mergeable interface {
	Counter(key string) Counter
	Set(key string) Set
	Map(key string) Map
}

// A Mutator is what Counter, Set and Map need of whoever has the keys. A DB is one; so is what
// wraps it, to record calls for instance.
type Mutator interface {
	Get(ctx context.Context, key string, opts ...GetOption) (Item, error)
	// Mutate applies m to the value at key, and creates it if there is none, unless m only removes.
	Mutate(ctx context.Context, key string, m crdt.Mutation, level Consistency) error
}

// A MutateGetter is a Mutator that can tell what a change has made, which Counter.AddAndGet needs. A DB
// and a client are.
type MutateGetter interface {
	Mutator
	// MutateAndGet is Mutate, and gives the value as m left it.
	MutateAndGet(ctx context.Context, key string, m crdt.Mutation, level Consistency) (Item, error)
}

// MergeableBy gives handles whose calls go to m.
func MergeableBy(m Mutator) Mergeable { return mutatorHandles{m} }

type mutatorHandles struct{ Mutator }

func (m mutatorHandles) Counter(key string) Counter {
	return Counter{crdtLocation{mutator: m.Mutator, key: key, kind: crdt.CounterKind}}
}

func (m mutatorHandles) Set(key string) Set {
	return Set{crdtLocation{mutator: m.Mutator, key: key, kind: crdt.SetKind}}
}

func (m mutatorHandles) Map(key string) Map {
	return Map{crdtLocation{mutator: m.Mutator, key: key, kind: crdt.MapKind}}
}

var (
	_ Mergeable    = (*DB)(nil)
	_ MutateGetter = (*DB)(nil)
)

// Mutate applies m to the counter, set or map at key: what the methods of Counter, Set and
// Map do, which are the usual way. Its errors are theirs. Default is Options.Write.
//
// At a level of a majority it is one step in the key's order, like an Update. At a lower one it reads
// key at Options.Read, or at its own level while that cannot be had, and an owner applies m to that joined
// with its own copy. The value keeps its expiry unless m has a TTL. One that is empty or has expired counts as none.
// Removing the last element of a set, or the last field of a map, deletes the key and with it the expiry. A removal
// from a key without a value leaves it without one.
func (db *DB) Mutate(ctx context.Context, key string, m crdt.Mutation, level Consistency) error {
	_, err := db.mutate(ctx, coord.Write{Key: key, Mutation: &m}, level)
	return err
}

// MutateAndGet is Mutate, and gives the value as m left it, without later changes. If a removal leaves the key
// without a value, that is an empty set or map.
func (db *DB) MutateAndGet(ctx context.Context, key string, m crdt.Mutation, level Consistency) (Item, error) {
	return db.mutateAndGet(ctx, coord.Write{Key: key, Mutation: &m, StrictType: coord.IsForRedis(ctx)}, level)
}

func (db *DB) mutateAndGet(ctx context.Context, w coord.Write, level Consistency) (Item, error) {
	w.Reports = true
	made, err := db.mutate(ctx, w, level)
	if err != nil {
		return Item{Key: w.Key}, err
	}
	// The value counts even if it has expired since. Only the deletes of ballots have expired at this time.
	it, err := db.opts.Conflicts.itemFromRecord(w.Key, made, func() time.Time { return time.UnixMilli(1) })
	if err != nil || it.found {
		return it, err
	}
	// Callers decode what they get, so a removal from nothing gives the empty state, under any dot.
	empty, err := crdt.State{}.Apply(*w.Mutation, vclock.Dot{Stamp: 1})
	it.Value = empty.Append(nil)
	it.found = true
	return it, err
}

func (db *DB) mutate(ctx context.Context, w coord.Write, level Consistency) (made replica.Record, err error) {
	m := w.Mutation
	if err := db.checkKey(w.Key); err != nil {
		return made, err
	}
	if err := m.Check(); err != nil {
		return made, errs.Invalidf("%v", err)
	}
	var buf [128]byte
	if n := len(m.Append(buf[:0])); n > db.opts.MaxValueBytes {
		return made, wording.Errorf("%w: a change of %d bytes; {Options.MaxValueBytes|--max-value-bytes} is %d", ErrValueTooLarge, n, db.opts.MaxValueBytes)
	}
	if level, err = nonStrongLevel("counters, sets and maps", level, db.opts.Write); err != nil {
		return made, err
	}
	if err := db.beginCall(ctx); err != nil {
		return made, err
	}
	defer db.life.Calls.Leave()
	defer db.startStopwatch(callMutate, level).stop()
	w.Op = coord.OpUpdate
	w.Level = coord.Level(level)
	made, err = db.coord.Mutate(ctx, w)
	return made, db.toPublicError(err)
}

// A Counter is a number that all nodes count up and down, also while they do not
// hear of each other: what was counted on both sides of a partition adds up when they
// meet. The zero value of a key is 0; DB.Delete sets it back.
//
// A Counter is a handle, cheap to make and not to be kept up to date.
type Counter struct{ at crdtLocation }

// Counter gives the counter at key.
func (db *DB) Counter(key string) Counter { return mutatorHandles{db}.Counter(key) }

// A RequestID names one Add, so that it can be sent again when its outcome is not
// known: a counter counts the same id once, whichever node it is sent to, whatever the
// delta. An id has at most crdt.MaxRequestBytes (64) bytes and must not be used for
// anything else; "" is none.
//
// A counter remembers the last crdt.MaxRequests (256) ids, a map's counters as many
// each. An id that comes again after 256 others were counted is counted again: so
// give up a request before that many could have been made. Both sides of a partition count
// an id that reaches both, and take one back when they meet, provided that
// neither has counted 256 others by then. A counter that expires, or is deleted or
// removed from its map, forgets its ids.
type RequestID string

func (RequestID) counterOption() {}

// Add counts by delta, which may be negative, at the level in opts, else
// Options.Write. See DB.Mutate for how it is ordered with other calls.
//
// With a RequestID it is safe to retry until it succeeds. Without one a retry after an
// Unknown outcome may count twice.
//
// With TTL the counter expires that long after the last Add, with TTLIfNone after the first; without
// either it keeps its expiry. Then it is 0 again, and has forgotten its ids. Changes of sets and maps
// take the same options. A field expires with its map.
//
// Errors beside those of Update: ErrWrongType if the key holds something else,
// ErrOverflow if the count would leave the range of an int64. Both leave nothing behind.
//
// The value of the key takes some 30 bytes, 34 to 43 for each node that coordinated an Add,
// and 11 and the id for each id remembered. Each Add rewrites it. What a node counted before
// it started anew takes as much again, until all owners have agreed on a horizon, which takes
// them half a minute when all are up, and the next Add.
func (c Counter) Add(ctx context.Context, delta int64, opts ...CounterOption) error {
	return applyMutation(ctx, c.at, crdt.Mutation{Delta: delta}, opts)
}

// AddAndGet is Add, and gives the count as this call left it. At a level of a majority, and at
// others while nothing fails, each call sees all earlier ones, so calls that add 1 get
// different counts. For a RequestID that was counted before it gives the present count.
//
// If the counter's Mutator is no MutateGetter it is ErrInvalid, and counts nothing.
func (c Counter) AddAndGet(ctx context.Context, delta int64, opts ...CounterOption) (int64, error) {
	by, ok := c.at.mutator.(MutateGetter)
	if !ok {
		return 0, errs.Invalidf("%T cannot tell the count after a change{: it has no method MutateAndGet; use Add and Value|}", c.at.mutator)
	}
	m, level, err := buildMutation(c.at, crdt.Mutation{Delta: delta}, opts)
	if err != nil {
		return 0, err
	}
	it, err := by.MutateAndGet(ctx, c.at.key, m, level)
	if err != nil {
		return 0, err
	}
	n, err := c.countFromState(c.at.stateFromItem(it))
	if err != nil { // not wrapped: ErrOverflow would say that nothing was counted
		return 0, fmt.Errorf("kvstore: the change was made, but the count cannot be told: %v", err)
	}
	return n, nil
}

// Value gives the count, at the level in opts, else Options.Read: at Quorum it includes
// every Add that was acknowledged at Quorum before it began. A counter that was
// never added to is 0.
//
// Errors beside those of Get: ErrWrongType; ErrOverflow, where what was counted apart is
// together beyond an int64, until enough is counted back.
func (c Counter) Value(ctx context.Context, opts ...GetOption) (int64, error) {
	return c.countFromState(c.at.readState(ctx, opts))
}

func (c Counter) countFromState(s crdt.State, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	n, err := s.Count()
	if err != nil {
		return 0, errs.FromCRDT(c.at.key, err)
	}
	return n, nil
}

// A Set is a set of byte strings that all nodes change, also while they do not hear of each
// other. What was added on either side of a partition is in it when they meet; a Remove
// removes what its author could see, so an element that is removed and added concurrently
// stays. DB.Delete empties it, and removing its last element deletes its key.
//
// A Set is a handle, cheap to make and not to be kept up to date.
type Set struct{ at crdtLocation }

// Set gives the set at key.
func (db *DB) Set(key string) Set { return mutatorHandles{db}.Set(key) }

// Add adds an element of at most crdt.MaxNameBytes (4 KiB): see Update.
func (s Set) Add(ctx context.Context, element string, opts ...ChangeOption) error {
	return s.Update(ctx, []string{element}, nil, opts...)
}

// Remove removes an element: see Update.
func (s Set) Remove(ctx context.Context, element string, opts ...ChangeOption) error {
	return s.Update(ctx, nil, []string{element}, opts...)
}

// Update adds and removes elements in one write, at the level in opts, else
// Options.Write. It removes from what it has read: see DB.Mutate. What is
// in both is in the set afterwards. It is safe to retry.
//
// Errors beside those of DB.Update: ErrWrongType if the key holds something else;
// ErrValueTooLarge if the set would grow beyond Options.MaxValueBytes, or the change
// alone is larger, where each element takes its bytes and 11 more; ErrInvalid for an element that is too long. They leave
// nothing behind. What two sides made too large together can be read, and made
// smaller.
//
// Each Update reads and rewrites the whole set; a set of many elements is better spread
// over several keys. What was removed takes no room; each node that coordinated an Update
// lately takes some 16 bytes.
func (s Set) Update(ctx context.Context, add, remove []string, opts ...ChangeOption) error {
	return applyMutation(ctx, s.at, crdt.Mutation{Add: add, Drop: remove}, opts)
}

// Elements gives what is in the set, in ascending order, at the level in opts, else
// Options.Read; none for a set that was never changed. Errors: those of Get, but
// ErrNotFound, and ErrWrongType.
func (s Set) Elements(ctx context.Context, opts ...GetOption) ([]string, error) {
	state, err := s.at.readState(ctx, opts)
	return state.Elements(), err
}

// Contains reports whether an element is in the set. It fetches the whole set.
func (s Set) Contains(ctx context.Context, element string, opts ...GetOption) (bool, error) {
	it, err := s.at.getItem(ctx, opts)
	if err != nil {
		return false, err
	}
	if it.found && it.siblings == nil && s.at.kind == crdt.SetKind {
		if set, err := crdt.ParseSet(it.Value); err == nil {
			return set.Contains(element), nil
		}
	}
	state, err := s.at.stateFromItem(it)
	return state.Contains(element), err
}

// A Map is a record of named fields that all nodes change, also while they do not hear of
// each other: counters, sets and registers, each of which merges by itself. A field
// is named by its name and its kind, so a counter and a set of one name are two fields. A field
// comes to be with its first change; a set of which the last element was removed is
// gone.
//
// A Map is a handle, cheap to make and not to be kept up to date. Each change of a
// field reads and rewrites the whole map, as Set.Update says.
type Map struct{ at crdtLocation }

// Map gives the map at key.
func (db *DB) Map(key string) Map { return mutatorHandles{db}.Map(key) }

// Counter gives a field of the map; a name has at most crdt.MaxNameBytes (4 KiB).
func (m Map) Counter(name string) Counter { return Counter{m.at.withField(name, crdt.CounterKind)} }

// Set gives a field of the map.
func (m Map) Set(name string) Set { return Set{m.at.withField(name, crdt.SetKind)} }

// Register gives a field of the map.
func (m Map) Register(name string) Register { return Register{m.at.withField(name, crdt.RegisterKind)} }

// Remove removes a field, as far as its author could see it: what was added to its set, or
// assigned, concurrently stays. A counter to which a node added concurrently keeps
// all that this node had counted, with what it has taken over from former starts of nodes.
func (m Map) Remove(ctx context.Context, f crdt.Field, opts ...ChangeOption) error {
	p := m.at
	p.field = f
	return applyMutation(ctx, p, crdt.Mutation{Remove: true}, opts)
}

// State reads the whole map at once, at the level in opts, else Options.Read: its Fields,
// and of each Field the Count, the Elements or the Values. Errors: those of Get, but
// ErrNotFound, and ErrWrongType.
func (m Map) State(ctx context.Context, opts ...GetOption) (crdt.State, error) {
	return m.at.readState(ctx, opts)
}

// A Register is a field of a Map that holds a value. Of values that were put concurrently it
// keeps all, until the next Put.
type Register struct{ at crdtLocation }

// Put puts a value, in place of those that its author could see, at the level in opts,
// else Options.Write. Errors are those of Set.Update. It is safe to retry.
func (r Register) Put(ctx context.Context, value []byte, opts ...ChangeOption) error {
	return applyMutation(ctx, r.at, crdt.Mutation{Value: value}, opts)
}

// Value gives the value with the highest stamp, at the level in opts, else
// Options.Read. It fails with ErrNotFound where there is none, and with ErrWrongType.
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

// Values gives all values that were put concurrently, the one with the highest stamp
// first, and none where there is none. They are the caller's own.
func (r Register) Values(ctx context.Context, opts ...GetOption) ([][]byte, error) {
	state, err := r.at.readState(ctx, opts)
	return state.Values(), err
}

// A crdtLocation is where such a value is: a key, or a field of the map at a key.
type crdtLocation struct {
	mutator Mutator
	key     string
	kind    crdt.Kind
	field   crdt.Field
}

// withField gives the place of a map's field.
func (p crdtLocation) withField(name string, k crdt.Kind) crdtLocation {
	p.field = crdt.Field{Name: name, Kind: k}
	return p
}

// applyMutation applies m, which has no place yet.
func applyMutation[Option any](ctx context.Context, p crdtLocation, m crdt.Mutation, opts []Option) error {
	m, level, err := buildMutation(p, m, opts)
	if err != nil {
		return err
	}
	return p.mutator.Mutate(ctx, p.key, m, level)
}

// readState gives the state at a place, which is empty if there is no value.
func (p crdtLocation) readState(ctx context.Context, opts []GetOption) (crdt.State, error) {
	it, err := p.getItem(ctx, opts)
	if err != nil {
		return crdt.State{}, err
	}
	return p.stateFromItem(it)
}

// getItem reads the key, which need not have a value.
func (p crdtLocation) getItem(ctx context.Context, opts []GetOption) (Item, error) {
	it, err := p.mutator.Get(ctx, p.key, opts...)
	if errors.Is(err, ErrNotFound) {
		return it, nil
	}
	return it, err
}

// stateFromItem gives the state that the item of the key has at the place.
func (p crdtLocation) stateFromItem(it Item) (crdt.State, error) {
	s, err := it.mergedState()
	if err == nil && s.Kind() != 0 && s.Kind() != p.kind {
		err = fmt.Errorf("%w: a %v, not a %v", crdt.ErrKind, s.Kind(), p.kind)
	}
	if err != nil {
		return crdt.State{}, errs.FromCRDT(p.key, err)
	}
	if p.field != (crdt.Field{}) {
		s, _ = s.Field(p.field)
	}
	return s, nil
}

// mergedState merges the states in an item.
func (it *Item) mergedState() (crdt.State, error) {
	if it.found && it.siblings == nil {
		return siblings.MergeStates([]vclock.Sibling{{Value: it.Value}})
	}
	values := make([]vclock.Sibling, len(it.siblings))
	for i := range values {
		values[i].Value = it.siblings[i].Value
	}
	return siblings.MergeStates(values)
}

// Counters reads all counters of the map at once, by their names. Errors are those of State, and
// ErrOverflow.
func (m Map) Counters(ctx context.Context, opts ...GetOption) (map[string]int64, error) {
	return readFieldsOfKind(ctx, m, crdt.CounterKind, opts, crdt.State.Count)
}

// Sets reads the elements of all sets of the map at once, by their names.
func (m Map) Sets(ctx context.Context, opts ...GetOption) (map[string][]string, error) {
	return readFieldsOfKind(ctx, m, crdt.SetKind, opts, func(s crdt.State) ([]string, error) { return s.Elements(), nil })
}

// Registers reads the Value of all registers of the map at once, by their names.
func (m Map) Registers(ctx context.Context, opts ...GetOption) (map[string][]byte, error) {
	return readFieldsOfKind(ctx, m, crdt.RegisterKind, opts, func(s crdt.State) ([]byte, error) { return s.Values()[0], nil })
}

// RemoveCounter removes the counter with a name: see Remove.
func (m Map) RemoveCounter(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.CounterKind}, opts...)
}

// RemoveSet removes the set with a name: see Remove.
func (m Map) RemoveSet(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.SetKind}, opts...)
}

// RemoveRegister removes the register with a name: see Remove.
func (m Map) RemoveRegister(ctx context.Context, name string, opts ...ChangeOption) error {
	return m.Remove(ctx, crdt.Field{Name: name, Kind: crdt.RegisterKind}, opts...)
}

func readFieldsOfKind[T any](ctx context.Context, m Map, kind crdt.Kind, opts []GetOption, content func(crdt.State) (T, error)) (map[string]T, error) {
	state, err := m.State(ctx, opts...)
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
			return nil, errs.FromCRDT(m.at.key, err)
		}
	}
	return all, nil
}
