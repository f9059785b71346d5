package resp

import (
	"slices"

	"example.com/kvstore/crdt"
)

// setEdits are what the commands of a step have added to a set and removed from it. The state takes them
// all at the end, since each change of it costs as much as the set is large.
//
// They are never changed, so a copy of a draft stays a state to go back to. Each layer is less than half
// as large as the older one, which keeps the layers few.
type setEdits struct {
	present map[string]bool
	older   *setEdits
	growth  int // of the set, by this layer and all older ones
}

// recordSetEdit notes a mutation of a set that exists.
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

// mergeOlderLayer takes the next older layer into one that nobody else has yet.
func (e *setEdits) mergeOlderLayer() {
	for name, present := range e.older.present {
		if _, newer := e.present[name]; !newer {
			e.present[name] = present
		}
	}
	e.older = e.older.older
}

// mutation gives all edits as one.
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

// setSize counts the elements of a set.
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

// elements gives those of a set in ascending order.
func (v *value) elements() []string {
	if v.edits == nil {
		return v.state.Elements()
	}
	all := append(v.state.Elements(), v.edits.mutation().Add...)
	all = slices.DeleteFunc(all, func(name string) bool { return !v.contains(name) })
	slices.Sort(all)
	return slices.Compact(all)
}
