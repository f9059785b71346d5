package crdt

import (
	"bytes"
	"cmp"
	"sort"
	"strings"

	"example.com/kvstore/vclock"
)

// A Field identifies an entry of a map. Two fields with the same name but different kinds are separate entries.
type Field struct {
	Name string
	Kind Kind
}

func (f Field) compare(g Field) int {
	return cmp.Or(strings.Compare(f.Name, g.Name), cmp.Compare(f.Kind, g.Kind))
}

// Fields returns the fields of a map, sorted by name and then by kind.
func (s State) Fields() []Field {
	m := s.store.fields
	out := make([]Field, 0, m.count)
	m.walk(func(from, to int) {
		for i := from; i < to; i++ {
			out = append(out, m.encoded.key(i))
		}
	}, func(f *field) {
		out = append(out, f.Field)
	})
	return out
}

// Field returns a read-only view of a map entry, and reports whether the entry exists.
func (s State) Field(f Field) (State, bool) {
	content := s.store.fields.get(f)
	if content.isEmpty() {
		return State{}, false
	}
	return State{kind: f.Kind, context: s.context, store: content}, true
}

// HasField reports whether a map has the entry f. Unlike [State.Field], it does not decode the entry.
func (s State) HasField(f Field) bool { return s.store.fields.has(f) }

// ScalarLen returns the number of names under which a map has a counter, a register or both. See [ScalarKind].
func (s State) ScalarLen() (n int) {
	m := s.store.fields
	var last []byte
	count := func(name []byte, kind Kind) {
		if kind != SetKind && (n == 0 || !bytes.Equal(name, last)) {
			last = name
			n++
		}
	}
	m.walk(func(from, to int) {
		for i := from; i < to; i++ {
			name, kind, _ := m.encoded.split(i)
			count(name, kind)
		}
	}, func(f *field) {
		count([]byte(f.Name), f.Kind)
	})
	return n
}

// A field is one decoded entry of a map. It is identified by both name and kind, so fields with the same name and
// different kinds coexist and never have to merge.
type field struct {
	Field
	store stateContent
}

func findField(fields []field, f Field) (int, bool) {
	return sort.Find(len(fields), func(i int) int { return f.compare(fields[i].Field) })
}

// A fieldMap holds the fields of a map: the encoding that it was read from, and the fields that have changed since.
// Most calls need only one field, so the others are never decoded. A fieldMap is immutable.
type fieldMap struct {
	encoded *encodedFields
	// changed is sorted, and takes precedence over encoded. An empty field marks an encoded field as removed.
	changed []field
	// count is the number of fields in the map.
	count int
}

// get returns the content of a field, which is empty if the field does not exist.
func (m fieldMap) get(f Field) stateContent {
	if i, found := findField(m.changed, f); found {
		return m.changed[i].store
	}
	if i, found := m.encoded.find(f); found {
		return m.encoded.decodeCached(i)
	}
	return stateContent{}
}

func (m fieldMap) has(f Field) bool {
	if i, found := findField(m.changed, f); found {
		return !m.changed[i].store.isEmpty()
	}
	return m.encoded.has(f)
}

// with returns a copy of m in which the given fields are inserted or replaced, or removed if they are empty. They
// must be sorted and distinct.
func (m fieldMap) with(changes []field) fieldMap {
	if len(changes) == 0 {
		return m
	}
	next := fieldMap{m.encoded, make([]field, 0, len(m.changed)+len(changes)), m.count}
	earlier := m.changed
	for _, f := range changes {
		i, found := findField(earlier, f.Field)
		next.changed = append(next.changed, earlier[:i]...)
		if found {
			i++
		}
		earlier = earlier[i:]
		if m.has(f.Field) {
			next.count--
		}
		if !f.store.isEmpty() {
			next.count++
		}
		if !f.store.isEmpty() || m.encoded.has(f.Field) {
			next.changed = append(next.changed, f)
		}
	}
	next.changed = append(next.changed, earlier...)
	return next
}

// walk visits all fields in order. It passes each run of unchanged fields to visitEncoded, as an index range of
// m.encoded that may be empty, and each other field to visitChanged.
func (m fieldMap) walk(visitEncoded func(from, to int), visitChanged func(*field)) {
	next := 0
	for i := range m.changed {
		f := &m.changed[i]
		at, found := m.encoded.findFrom(f.Field, next)
		visitEncoded(next, at)
		next = at
		if found {
			next++
		}
		if !f.store.isEmpty() {
			visitChanged(f)
		}
	}
	visitEncoded(next, m.encoded.len())
}

// fieldsThatMayHaveDot returns a new sorted list that includes all fields with a dot that satisfies matches.
func (m fieldMap) fieldsThatMayHaveDot(matches func(vclock.Dot) bool) (fields []field) {
	m.walk(func(from, to int) {
		for i := from; i < to; i++ {
			if m.encoded.hasDot(i, matches) {
				fields = append(fields, field{m.encoded.key(i), m.encoded.decode(i)})
			}
		}
	}, func(f *field) {
		fields = append(fields, *f)
	})
	return fields
}

// mergeFields merges two maps. It decodes only the fields that may differ, because merging equal fields changes
// nothing.
func mergeFields(a fieldMap, seenA causalContext, b fieldMap, seenB causalContext) fieldMap {
	if a.count == 0 && b.count == 0 {
		return fieldMap{}
	}
	differing := differingFields(a.encoded, b.encoded)
	merged := fieldMap{a.encoded, make([]field, 0, max(len(differing), len(a.changed), len(b.changed))), a.encoded.len()}
	x := fieldCursor{encoded: a.encoded, changed: a.changed}
	y := fieldCursor{encoded: b.encoded, changed: b.changed}
	for len(differing)+len(x.changed)+len(y.changed) > 0 {
		f := firstField(differing, x.changed, y.changed)
		if len(differing) > 0 && differing[0] == f {
			differing = differing[1:]
		}
		inA, replacesEncoded := x.advanceTo(f)
		inB, _ := y.advanceTo(f)
		content := mergeContents(inA, seenA, inB, seenB)
		if replacesEncoded {
			merged.count--
		}
		if !content.isEmpty() {
			merged.count++
		}
		if !content.isEmpty() || replacesEncoded {
			merged.changed = append(merged.changed, field{f, content})
		}
	}
	return merged
}

// firstField returns the lowest field in three sorted lists.
func firstField(keys []Field, a, b []field) (first Field) {
	if len(keys) > 0 {
		first = keys[0]
	}
	for _, fields := range [...][]field{a, b} {
		if len(fields) > 0 && (first.Kind == 0 || fields[0].compare(first) < 0) {
			first = fields[0].Field
		}
	}
	return first
}

// A fieldCursor reads fields of a fieldMap in ascending order, which saves searching for them.
type fieldCursor struct {
	encoded *encodedFields
	next    int     // the index of the first encoded field that the cursor has not passed
	changed []field // the changed fields that the cursor has not passed
}

// advanceTo returns the content of f, and reports whether the encoding has f. It must not skip a changed field.
func (c *fieldCursor) advanceTo(f Field) (content stateContent, isEncoded bool) {
	c.next, isEncoded = c.encoded.findFrom(f, c.next)
	if len(c.changed) > 0 && c.changed[0].Field == f {
		content = c.changed[0].store
		c.changed = c.changed[1:]
	} else if isEncoded {
		content = c.encoded.decode(c.next)
	}
	if isEncoded {
		c.next++
	}
	return content, isEncoded
}
