package transport

// windowIDs is how many ids below the highest one a window remembers. It exceeds the
// largest ring of pending calls, so only a long-stalled call falls outside, and its
// duplicate is dropped as too old.
const windowIDs = 1 << 16

// A window deduplicates calls on a connection by id. Without it, the duplicate of a
// refused call could run after the caller was told that nothing happened. Byte streams double nothing
// and do without: callers who find the ring full use up ids quickly, which would outdate good calls.
type window struct {
	seen [windowIDs / 64]uint64 // bit id mod windowIDs, for ids in (top-windowIDs, top]
	top  uint64                 // the highest id so far
}

// first reports whether id arrives for the first time, and remembers it.
func (w *window) first(id uint64) bool {
	if id > w.top {
		if id-w.top >= windowIDs {
			clear(w.seen[:])
		}
		for gone := w.top + 1; gone < id && id-w.top < windowIDs; gone++ {
			w.seen[gone%windowIDs/64] &^= 1 << (gone % 64)
		}
		w.top = id
		w.seen[id%windowIDs/64] |= 1 << (id % 64)
		return true
	}
	if w.top-id >= windowIDs || w.seen[id%windowIDs/64]>>(id%64)&1 == 1 {
		return false
	}
	w.seen[id%windowIDs/64] |= 1 << (id % 64)
	return true
}
