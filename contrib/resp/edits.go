package resp

// An editLayer records, by name, the changes that an atomic update has made to a set or hash. They are applied to the
// CRDT state once at the end, because each change of the state takes time proportional to its size.
//
// Layers are immutable and form a list, so a copy of a pendingValue remains valid for rollback. Each layer is less
// than half the size of the next older layer, which keeps the list short. A nil layer has no changes.
type editLayer[V any] struct {
	changes map[string]V
	older   *editLayer[V]
}

// with returns a layer that has the given changes on top of l. It takes ownership of the map.
func (l *editLayer[V]) with(changes map[string]V) *editLayer[V] {
	for l != nil && len(l.changes) <= 2*len(changes) {
		l.mergeInto(changes)
		l = l.older
	}
	return &editLayer[V]{changes, l}
}

// find returns the latest change of name.
func (l *editLayer[V]) find(name string) (change V, found bool) {
	for ; l != nil && !found; l = l.older {
		change, found = l.changes[name]
	}
	return change, found
}

// all returns the latest change of each name.
func (l *editLayer[V]) all() map[string]V {
	changes := map[string]V{}
	for ; l != nil; l = l.older {
		l.mergeInto(changes)
	}
	return changes
}

// mergeInto copies this layer's changes into the map newer, without overwriting that map's entries.
func (l *editLayer[V]) mergeInto(newer map[string]V) {
	for name, change := range l.changes {
		if _, replaced := newer[name]; !replaced {
			newer[name] = change
		}
	}
}
