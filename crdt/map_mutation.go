package crdt

import (
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// ApplyToFields applies several mutations to a map, as one change with the unique ID d. It is like calling
// [State.Apply] for each in order, but copies the map only once.
//
// Besides the errors of Apply, it returns ErrKind if a mutation is not for a map. It returns ErrLimit if a field is
// changed twice, unless the field is removed in between.
func (s State) ApplyToFields(mutations []Mutation, d vclock.Dot) (State, error) {
	if len(mutations) == 0 {
		return s, nil
	}
	edit := mapEdit{before: s.store.fields, dot: d}
	if len(mutations) > maxUnindexedMutations {
		edit.index = make(map[Field]int, len(mutations))
	}
	for i := range mutations {
		m := &mutations[i]
		if m.Kind != MapKind {
			return State{}, fmt.Errorf("%w: a %v has no fields", ErrKind, m.Kind)
		}
		if err := checkApplyPreconditions(s.kind, s.context, m, d); err != nil {
			return State{}, err
		}
		if err := edit.apply(m, nil); err != nil {
			return State{}, err
		}
	}
	return State{MapKind, s.context.Add(d), stateContent{fields: edit.finish()}}, nil
}

// maxUnindexedMutations is the number of mutations up to which a linear search is cheaper than building an index.
const maxUnindexedMutations = 8

// A mapEdit collects the fields that one change of a map writes.
type mapEdit struct {
	before  fieldMap
	dot     vclock.Dot
	changes []field
	// index, if not nil, holds the position of each field in changes.
	index map[Field]int
}

func (e *mapEdit) apply(m *Mutation, actorEnded func(vclock.Dot) bool) error {
	switch {
	case m.Field.Kind == ScalarKind:
		return e.applyToScalar(m, actorEnded)
	case m.Remove:
		e.remove(m.Field)
		return nil
	}
	content, err := e.contentToChange(m.Field)
	if err != nil {
		return err
	}
	return e.applyToContent(content, m, actorEnded)
}

// applyToScalar assigns or removes the value of a name, whether a counter or a register holds it.
func (e *mapEdit) applyToScalar(m *Mutation, actorEnded func(vclock.Dot) bool) error {
	counter := Field{m.Field.Name, CounterKind}
	register := Field{m.Field.Name, RegisterKind}
	n, isCount := ParseCount(m.Value)
	switch {
	case m.Remove:
		e.remove(counter)
		e.remove(register)
		return nil
	case !isCount:
		e.remove(counter)
		return e.apply(&Mutation{Kind: MapKind, Field: register, Value: m.Value}, nil)
	}
	e.remove(register)
	content, err := e.contentToChange(counter)
	if err != nil {
		return err
	}
	// Add the difference if possible. A new counter would lack the request IDs that keep retries from counting twice.
	old, err := State{store: content}.Count()
	differenceOverflows := (n-old < n) != (old > 0)
	if err != nil || differenceOverflows {
		content = stateContent{}
		old = 0
	}
	return e.applyToContent(content, &Mutation{Kind: MapKind, Field: counter, Delta: n - old}, actorEnded)
}

// contentToChange returns the current content of a field. It rejects a second change to the field, which would have
// the same dot as the first, because a counter needs a different dot for each change.
func (e *mapEdit) contentToChange(f Field) (stateContent, error) {
	i, changed := e.find(f)
	switch {
	case !changed:
		return e.before.get(f), nil
	case !e.changes[i].store.isEmpty():
		return stateContent{}, fmt.Errorf("%w: more than one change to the field %q", ErrLimit, f.Name)
	}
	return stateContent{}, nil
}

func (e *mapEdit) applyToContent(content stateContent, m *Mutation, actorEnded func(vclock.Dot) bool) error {
	content, err := content.apply(m, e.dot, actorEnded)
	if err == nil {
		e.set(m.Field, content)
	}
	return err
}

func (e *mapEdit) remove(f Field) {
	if _, changed := e.find(f); changed || e.before.has(f) {
		e.set(f, stateContent{})
	}
}

func (e *mapEdit) set(f Field, content stateContent) {
	if i, changed := e.find(f); changed {
		e.changes[i].store = content
		return
	}
	if e.index != nil {
		e.index[f] = len(e.changes)
	}
	e.changes = append(e.changes, field{f, content})
}

// find returns the position of f in e.changes, and reports whether it is there.
func (e *mapEdit) find(f Field) (int, bool) {
	if e.index != nil {
		i, found := e.index[f]
		return i, found
	}
	i := slices.IndexFunc(e.changes, func(g field) bool { return g.Field == f })
	return i, i >= 0
}

// finish returns the changed map. The edit must not be used afterwards.
func (e *mapEdit) finish() fieldMap {
	slices.SortFunc(e.changes, func(f, g field) int { return f.compare(g.Field) })
	return e.before.with(e.changes)
}
