package resp

import (
	"cmp"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

func sadd(rs []*request) error { return changeSet(rs, true) }
func srem(rs []*request) error { return changeSet(rs, false) }

// changeSet adds or removes the elements of all requests. An element that is there is added
// again, so that it survives a concurrent removal.
func changeSet(rs []*request, add bool) error {
	first, key := rs[0], rs[0].key
	v, err := first.loadBase(key)
	_, wrong := asSet(v)
	if err == nil && add && !v.Expires.IsZero() && !v.exists() {
		// To clients the key is new, so it must not expire with the empty set.
		err = first.deleteEmpty(v)
	}
	if err = cmp.Or(err, wrong); err != nil {
		return err
	}
	var named []string
	seen, changed := map[string]bool{}, make([]int, len(rs))
	for i, r := range rs {
		for _, e := range r.texts(2) {
			if !seen[e] {
				if seen[e], named = true, append(named, e); v.contains(e) != add {
					changed[i]++
				}
			}
		}
	}
	if add {
		_, err = first.mutate(key, crdt.Mutation{Kind: crdt.SetKind, Add: named}, asSet)
	} else if slices.Max(changed) > 0 {
		err = first.drop(key, named)
	}
	if err != nil {
		return err
	}
	for i, r := range rs {
		r.answer(changed[i])
	}
	return nil
}

// drop removes elements, and with the last one the key and its expiry.
func (r *request) drop(key string, named []string) error {
	v, err := r.mutate(key, crdt.Mutation{Kind: crdt.SetKind, Drop: named}, asSet)
	if err == nil && !v.exists() {
		// If this fails an empty set stays, which clients do not see.
		_ = r.deleteEmpty(v)
	}
	return err
}

// deleteEmpty deletes an empty set, and nothing that was added since.
func (r *request) deleteEmpty(v value) error {
	if r.draft != nil {
		r.draft.delete()
		return nil
	}
	return r.db.Delete(r.ctx, r.key, r.opts.Write, kvstore.Replaces(v.Version))
}

// asSet gives a set, which is empty if there is no value.
func asSet(v value) (crdt.State, error) {
	if v.Found() && v.state.Kind() != crdt.SetKind && !v.blank() {
		return crdt.State{}, kvstore.ErrWrongType
	}
	return v.state, nil
}

// onSet makes a command that reads one set.
func onSet(answer func(*request, value) error) func(*request) error {
	return func(r *request) error {
		v, err := r.load(r.key, r.readLevel())
		_, wrong := asSet(v)
		if err = cmp.Or(err, wrong); err != nil {
			return err
		}
		return answer(r, v)
	}
}

func smembers(r *request, set value) error  { return r.answer(elements(set.elements())) }
func scard(r *request, set value) error     { return r.answer(set.size()) }
func sismember(r *request, set value) error { return r.answer(set.contains(string(r.args[2]))) }

func smismember(r *request, set value) error {
	var found []any
	for _, e := range r.texts(2) {
		found = append(found, set.contains(e))
	}
	return r.answer(found)
}

// sscan gives the whole set in one page, since it is read as a whole.
func sscan(r *request, set value) error {
	q, err := r.query(2)
	if err != nil {
		return err
	}
	return r.answer([]any{"0", slices.DeleteFunc(set.elements(), func(e string) bool { return !match(q.pattern, e) })})
}

func sunion(r *request) error {
	var all elements
	seen, bytes := map[string]bool{}, 0
	err := r.loadEach(r.texts(1), r.setMark(), func(v value) error {
		_, err := asSet(v)
		for _, e := range v.elements() {
			if !seen[e] {
				e = strings.Clone(e) // or it might keep its whole set in memory
				seen[e], all, bytes = true, append(all, e), bytes+len(e)+entryBytes
			}
		}
		return cmp.Or(err, r.gather(bytes))
	})
	if err != nil {
		return err
	}
	slices.Sort(all)
	return r.answer(all)
}

// sift gives SINTER, which keeps those elements of the first set that are in all others, or SDIFF,
// which keeps those that are in none.
func sift(inOthers bool) func(*request) error {
	return onSet(func(r *request, first value) error {
		kept := first.elements()
		bytes := 0
		for _, e := range kept {
			bytes += len(e) + entryBytes
		}
		if err := r.keep(bytes); err != nil {
			return err
		}
		err := r.loadEach(r.texts(2), r.setMark(), func(v value) error {
			_, err := asSet(v)
			kept = slices.DeleteFunc(kept, func(e string) bool { return v.contains(e) != inOthers })
			return err
		})
		return cmp.Or(err, r.answer(elements(kept)))
	})
}
