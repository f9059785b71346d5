package crdt

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/vclock"
)

// A field is one entry of a map. It is identified by both name and kind, so fields with the same name and different
// kinds coexist and never have to merge. An empty field is removed from the map.
type field struct {
	name  string
	kind  Kind
	store stateContent
}

func (f *field) compare(g *field) int {
	return cmp.Or(strings.Compare(f.name, g.name), cmp.Compare(f.kind, g.kind))
}

func findField(fields []field, name string, kind Kind) (int, bool) {
	return slices.BinarySearchFunc(fields, field{name: name, kind: kind}, func(f, g field) int { return f.compare(&g) })
}

// setField returns a copy of fields with f inserted or replaced. If f is empty, it is removed instead.
func setField(fields []field, f field) []field {
	i, ok := findField(fields, f.name, f.kind)
	out := slices.Clone(fields)
	switch {
	case ok && f.store.isEmpty():
		return slices.Delete(out, i, i+1)
	case ok:
		out[i] = f
		return out
	case f.store.isEmpty():
		return out
	}
	return slices.Insert(out, i, f)
}

func mergeFields(a []field, seenA causalContext, b []field, seenB causalContext) []field {
	var j []field
	for len(a) > 0 || len(b) > 0 {
		var f field
		var x, y stateContent
		switch order := compareNextItemsToMerge(len(a), len(b), func() int { return a[0].compare(&b[0]) }); {
		case order < 0:
			f = a[0]
			x = a[0].store
			a = a[1:]
		case order > 0:
			f = b[0]
			y = b[0].store
			b = b[1:]
		default:
			f = a[0]
			x = a[0].store
			y = b[0].store
			a = a[1:]
			b = b[1:]
		}
		f.store = mergeContents(x, seenA, y, seenB)
		if !f.store.isEmpty() {
			j = append(j, f)
		}
	}
	return j
}

// A Field identifies an entry of a map. Two fields with the same name but different kinds are separate entries.
type Field struct {
	Name string
	Kind Kind
}

// Fields returns the fields of a map, sorted by name and then by kind.
func (s State) Fields() []Field {
	out := make([]Field, len(s.store.fields))
	for i, f := range s.store.fields {
		// Clone the name, or it would keep the whole decoded value in memory.
		out[i] = Field{strings.Clone(f.name), f.kind}
	}
	return out
}

// Field returns a read-only view of a map entry, and reports whether the entry exists.
func (s State) Field(f Field) (State, bool) {
	i, ok := findField(s.store.fields, f.Name, f.Kind)
	if !ok {
		return State{}, false
	}
	return State{kind: f.Kind, context: s.context, store: s.store.fields[i].store}, true
}

// ApplyToFields applies several mutations to a map, as one change with the unique ID d. It is like calling
// [State.Apply] for each in order, but copies the map only once.
//
// Besides the errors of Apply, it returns ErrKind if a mutation is not for a map. It returns ErrLimit if a field is
// changed twice, unless the field is removed in between.
func (s State) ApplyToFields(mutations []Mutation, d vclock.Dot) (State, error) {
	if len(mutations) == 0 {
		return s, nil
	}
	changed := make(map[Field]stateContent, len(mutations))
	for i := range mutations {
		m := &mutations[i]
		if m.Kind != MapKind {
			return State{}, fmt.Errorf("%w: a %v has no fields", ErrKind, m.Kind)
		}
		if err := checkApplyPreconditions(s.kind, s.context, m, d); err != nil {
			return State{}, err
		}
		if m.Remove {
			changed[m.Field] = stateContent{}
			continue
		}
		content, again := changed[m.Field]
		if !content.isEmpty() {
			// Reject a second change to the same field. It would have the same ID as the first, and a counter needs
			// a different ID for each change.
			return State{}, fmt.Errorf("%w: more than one change of the field %q", ErrLimit, m.Field.Name)
		}
		if !again {
			before, _ := s.Field(m.Field)
			content = before.store
		}
		content, err := content.apply(m, d, nil)
		if err != nil {
			return State{}, err
		}
		changed[m.Field] = content
	}
	return State{MapKind, s.context.Add(d), stateContent{fields: replaceFields(s.store.fields, changed)}}, nil
}

// replaceFields is like setField for many fields at once.
func replaceFields(fields []field, changed map[Field]stateContent) []field {
	changes := make([]field, 0, len(changed))
	for f, content := range changed {
		changes = append(changes, field{f.Name, f.Kind, content})
	}
	slices.SortFunc(changes, func(f, g field) int { return f.compare(&g) })
	out := make([]field, 0, len(fields)+len(changes))
	for _, f := range changes {
		i, found := findField(fields, f.name, f.kind)
		out = append(out, fields[:i]...)
		if found {
			i++
		}
		fields = fields[i:]
		if !f.store.isEmpty() {
			out = append(out, f)
		}
	}
	return append(out, fields...)
}
