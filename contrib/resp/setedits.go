package resp

import (
	"slices"

	"example.com/kvstore/crdt"
)

// setEdits records the elements that an atomic update has added to or removed from a set.
type setEdits struct {
	present *editLayer[bool]
	// growth is the net change in the set's size.
	growth int
}

// recordSetEdit records in v.edits the elements that m adds to or removes from an existing set. The set's CRDT
// state and earlier copies of v are unchanged.
func (v *value) recordSetEdit(m crdt.Mutation) {
	var e setEdits
	if v.edits != nil {
		e = *v.edits
	}
	changes := map[string]bool{}
	for _, name := range m.Drop {
		changes[name] = false
	}
	for _, name := range m.Add {
		changes[name] = true
	}
	for name, present := range changes {
		if was := v.contains(name); present && !was {
			e.growth++
		} else if was && !present {
			e.growth--
		}
	}
	e.present = e.present.with(changes)
	v.edits = &e
}

// mutation returns all edits as one mutation.
func (e *setEdits) mutation() crdt.Mutation {
	m := crdt.Mutation{Kind: crdt.SetKind}
	for name, present := range e.present.all() {
		if present {
			m.Add = append(m.Add, name)
		} else {
			m.Drop = append(m.Drop, name)
		}
	}
	return m
}

// elementCount returns the number of elements in a set, including pending edits.
func (v *value) elementCount() int {
	if v.edits == nil {
		return v.state.Len()
	}
	return v.state.Len() + v.edits.growth
}

func (v *value) contains(name string) bool {
	if v.edits != nil {
		if present, edited := v.edits.present.find(name); edited {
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
