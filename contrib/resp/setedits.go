package resp

import (
	"slices"

	"example.com/kvstore/crdt"
)

// setEdits records the elements that an atomic update has added to or removed from a set. They are applied to the
// CRDT state once at the end, because each change of the state takes time proportional to the set's size.
//
// The edits form a list of immutable layers, so a copy of a pendingValue remains valid for rollback. Each layer is
// less than half the size of the next older layer, which keeps the list short.
type setEdits struct {
	present map[string]bool
	older   *setEdits
	// growth is the net change in the set's size from this layer and all older layers.
	growth int
}

// recordSetEdit records a mutation of an existing set as a new layer of edits.
func (v *value) recordSetEdit(m crdt.Mutation) {
	e := &setEdits{map[string]bool{}, v.edits, v.setSize() - v.state.Len()}
	for _, name := range m.Drop {
		e.present[name] = false
	}
	for _, name := range m.Add {
		e.present[name] = true
	}
	for name, present := range e.present {
		if was := v.contains(name); present && !was {
			e.growth++
		} else if was && !present {
			e.growth--
		}
	}
	for e.older != nil && len(e.older.present) <= 2*len(e.present) {
		e.mergeOlderLayer()
	}
	v.edits = e
}

// mergeOlderLayer merges the next older layer into e, which must not be shared yet.
func (e *setEdits) mergeOlderLayer() {
	for name, present := range e.older.present {
		if _, newer := e.present[name]; !newer {
			e.present[name] = present
		}
	}
	e.older = e.older.older
}

// mutation returns the edits of all layers as one mutation.
func (e *setEdits) mutation() crdt.Mutation {
	all := setEdits{present: map[string]bool{}, older: e}
	for all.older != nil {
		all.mergeOlderLayer()
	}
	m := crdt.Mutation{Kind: crdt.SetKind}
	for name, present := range all.present {
		if present {
			m.Add = append(m.Add, name)
		} else {
			m.Drop = append(m.Drop, name)
		}
	}
	return m
}

// setSize returns the number of elements in a set, including pending edits.
func (v *value) setSize() int {
	if v.edits == nil {
		return v.state.Len()
	}
	return v.state.Len() + v.edits.growth
}

func (v *value) contains(name string) bool {
	for e := v.edits; e != nil; e = e.older {
		if present, edited := e.present[name]; edited {
			return present
		}
	}
	return v.state.Contains(name)
}

// elements returns the set's elements in ascending order.
func (v *value) elements() []string {
	if v.edits == nil {
		return v.state.Elements()
	}
	all := append(v.state.Elements(), v.edits.mutation().Add...)
	all = slices.DeleteFunc(all, func(name string) bool { return !v.contains(name) })
	slices.Sort(all)
	return slices.Compact(all)
}
