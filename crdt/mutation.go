package crdt

import (
	"fmt"
	"time"

	"example.com/kvstore/vclock"
)

// A Mutation describes a change to a value. It is sent to a replica and applied there.
type Mutation struct {
	// Kind is the kind of the value: CounterKind, SetKind or MapKind.
	Kind Kind
	// Field is the field to change if the value is a map.
	Field Field
	// Remove removes the field. Concurrent changes to the field survive.
	Remove bool

	// Delta is the amount to add to a counter.
	Delta int64
	// Request is an optional ID for a counter increment. Retries with the same ID count only once.
	Request string
	// Add and Drop list the elements to add to and remove from a set. An element in both lists is added.
	Add, Drop []string
	// Value is assigned to a register, or to a field of [ScalarKind].
	Value []byte

	// TTL, if not zero, makes the whole value expire that long after the change, in whole milliseconds. State.Apply
	// ignores TTL, because the code that stores the state handles expiry.
	TTL time.Duration
	// IfNone makes TTL apply only if the value has no expiry yet, or if the mutation adds to an empty set or map.
	// State.Apply ignores IfNone.
	IfNone bool
}

// targetKind returns the kind of the value or map field that m changes.
func (m *Mutation) targetKind() Kind {
	if m.Kind == MapKind {
		return m.Field.Kind
	}
	return m.Kind
}

// Check validates the mutation. It returns ErrLimit if a name or request ID is too long or the TTL is too short,
// and ErrKind if the value or field has an invalid kind.
func (m *Mutation) Check() error {
	switch m.Kind {
	case CounterKind, SetKind:
		if m.Field != (Field{}) || m.Remove {
			return fmt.Errorf("%w: a %v has no fields", ErrKind, m.Kind)
		}
	case MapKind:
		if k := m.Field.Kind; k != CounterKind && k != SetKind && k != RegisterKind && k != ScalarKind {
			return fmt.Errorf("%w: a field cannot be a %v", ErrKind, k)
		}
	default:
		return fmt.Errorf("%w: a value cannot be a %v", ErrKind, m.Kind)
	}
	if m.TTL < time.Millisecond && (m.TTL != 0 || m.IfNone) {
		return fmt.Errorf("%w: a TTL of %v; the minimum is 1ms", ErrLimit, m.TTL)
	}
	if n := len(m.Request); n > MaxRequestBytes {
		return fmt.Errorf("%w: a request id of %d bytes; the limit is %d", ErrLimit, n, MaxRequestBytes)
	}
	for _, names := range [...][]string{{m.Field.Name}, m.Add, m.Drop} {
		for _, name := range names {
			if n := len(name); n > MaxNameBytes {
				return fmt.Errorf("%w: a name of %d bytes; the limit is %d", ErrLimit, n, MaxNameBytes)
			}
		}
	}
	return nil
}

// Apply returns the state after applying m, with d as the mutation's unique ID. The dot d must be unused and above
// all earlier dots of its actor, and s must include that actor's earlier mutations. Apply takes time proportional
// to the size of the state. It returns ErrKind for a state of another kind, ErrOverflow, or an error from Check.
//
// Apply panics if the context of s contains d, because the mutation would count as already seen and be lost.
func (s State) Apply(m Mutation, d vclock.Dot) (State, error) { return s.TakeOver(m, d, nil) }

// TakeOver is like Apply, but also compacts the counter that m changes. It moves the totals of actors that will
// never write again into the total of mutationID's actor, so that the counter does not grow with every actor that ever
// existed. actorEnded reports whether a dot in s belongs to such an actor.
//
// Counts stay exact only if s includes all mutations of the ended actors, and each TakeOver has seen the result of
// the previous one.
func (s State) TakeOver(m Mutation, mutationID vclock.Dot, actorEnded func(vclock.Dot) bool) (State, error) {
	if err := checkApplyPreconditions(s.kind, s.context, &m, mutationID); err != nil {
		return State{}, err
	}
	next := State{m.Kind, s.context.Add(mutationID), s.store}
	var err error
	if m.Kind != MapKind {
		if next.store, err = s.store.apply(&m, mutationID, actorEnded); err != nil {
			return State{}, err
		}
		return next, nil
	}
	edit := mapEdit{before: s.store.fields, dot: mutationID}
	if err := edit.apply(&m, actorEnded); err != nil {
		return State{}, err
	}
	next.store.fields = edit.finish()
	return next, nil
}

// checkApplyPreconditions returns an error if m is invalid or does not suit a state of the given kind. It panics if
// the mutation's dot d was used before, according to the state's causal context.
func checkApplyPreconditions(kind Kind, context vclock.History, m *Mutation, d vclock.Dot) error {
	if err := m.Check(); err != nil {
		return err
	}
	if context.Contains(d) {
		panic(fmt.Sprintf("crdt: dot %v of a mutation is in %v", d, context))
	}
	if kind != 0 && kind != m.Kind {
		return fmt.Errorf("%w: a %v, not a %v", ErrKind, kind, m.Kind)
	}
	return nil
}

// apply returns s with m applied to its counter, set or register.
func (s stateContent) apply(m *Mutation, d vclock.Dot, actorEnded func(vclock.Dot) bool) (stateContent, error) {
	var err error
	switch m.targetKind() {
	case CounterKind:
		s.counter, err = s.counter.add(d, m.Delta, m.Request, actorEnded)
	case SetKind:
		s.set = s.set.addAndRemove(d, m.Add, m.Drop)
	case RegisterKind:
		s.register = register{{d, m.Value}}
	}
	return s, err
}
