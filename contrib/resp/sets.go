package resp

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

func sadd(rs []*request) error { return changeSet(rs, true) }
func srem(rs []*request) error { return changeSet(rs, false) }

// changeSet adds or removes the elements of all requests. It looks at the set within the step that changes it,
// so that the replies and the expiry are those of that moment.
func changeSet(rs []*request, add bool) error {
	first := rs[0]
	change := &setChange{requests: rs, add: add}
	if err := first.repairMinorityWrites(); err != nil {
		return err
	}
	done, err := first.tryUpdateAtomically(first.key, change.edit)
	// A step writes nothing above the size limit, but a set that a merge has made too large must be able to shrink.
	tooLarge := !add && errors.Is(err, kvstore.ErrValueTooLarge) && kvstore.OutcomeOf(err) == kvstore.NotApplied
	if !done || tooLarge {
		err = change.readAndMutate()
	}
	if err != nil {
		return err
	}
	for i, r := range rs {
		r.answer(change.counts[i])
	}
	return nil
}

// repairMinorityWrites brings to a majority what the node's read level sees beyond one, since a step asks only a majority.
func (r *request) repairMinorityWrites() error {
	switch r.server.db.Settings().Read {
	case kvstore.One, kvstore.LocalOne, kvstore.LocalQuorum, kvstore.Quorum, kvstore.Strong:
		return nil
	}
	_, err := r.loadForWrite(r.key)
	return err
}

// A setChange is what the SADD or SREM commands of one turn do to their set.
type setChange struct {
	requests []*request
	add      bool
	counts   []int // the replies, by the last call of plan
}

// plan counts the elements that each request changes in a set. It gives the mutation for all of them, and reports
// whether that has to be made. An element that is there is added again, so that it survives a concurrent removal.
func (c *setChange) plan(set value) (m crdt.Mutation, needed bool) {
	var named []string
	seen := map[string]bool{}
	c.counts = make([]int, len(c.requests))
	for i, r := range c.requests {
		for _, e := range r.stringArgsFrom(2) {
			if seen[e] {
				continue
			}
			seen[e] = true
			named = append(named, e)
			if set.contains(e) != c.add {
				c.counts[i]++
			}
		}
	}
	if c.add {
		return crdt.Mutation{Kind: crdt.SetKind, Add: named}, true
	}
	return crdt.Mutation{Kind: crdt.SetKind, Drop: named}, slices.Max(c.counts) > 0
}

// edit makes the change within a step.
func (c *setChange) edit(pending *pendingValue) error {
	if _, err := asSet(pending.value); err != nil {
		return errWrongType
	}
	m, needed := c.plan(pending.value)
	if !needed {
		return nil
	}
	return pending.mutate(m)
}

// readAndMutate makes the change without a step. The set may change between the read and the mutation.
func (c *setChange) readAndMutate() error {
	r := c.requests[0]
	r.releaseValueMemory()
	before, err := r.loadForWrite(r.key)
	_, typeErr := asSet(before)
	if err == nil && c.add && !before.Expires.IsZero() && !before.exists() {
		// To clients the key is new, so it must not expire with the empty set.
		err = r.deleteEmpty(before)
	}
	if err = cmp.Or(err, typeErr); err != nil {
		return err
	}
	m, needed := c.plan(before)
	if !needed {
		return nil
	}
	after, err := r.mutate(r.key, m, asSet)
	if err == nil && !after.exists() {
		_ = r.deleteEmpty(after) // If this fails an empty set stays, which clients do not see.
	}
	return err
}

// deleteEmpty deletes an empty set, and nothing that was added since.
func (r *request) deleteEmpty(v value) error {
	return r.server.db.Delete(r.ctx, r.key, r.server.opts.Write, kvstore.Replaces(v.Version))
}

// asSet gives a set, which is empty if there is no value.
func asSet(v value) (crdt.State, error) {
	if v.Found() && v.state.Kind() != crdt.SetKind && !v.isPlaceholder() {
		return crdt.State{}, kvstore.ErrWrongType
	}
	return v.state, nil
}

// setReadCommand makes a command that reads one set.
func setReadCommand(answer func(*request, value) error) func(*request) error {
	return func(r *request) error {
		v, err := r.load(r.key, r.readLevel())
		_, typeErr := asSet(v)
		if err = cmp.Or(err, typeErr); err != nil {
			return err
		}
		return answer(r, v)
	}
}

func smembers(r *request, set value) error { return r.answer(setReply(set.elements())) }
func scard(r *request, set value) error    { return r.answer(set.setSize()) }

func sismember(r *request) error {
	contains, err := r.loadMembership()
	if err != nil {
		return err
	}
	return r.answer(contains(string(r.args[2])))
}

func smismember(r *request) error {
	contains, err := r.loadMembership()
	if err != nil {
		return err
	}
	var found []any
	for _, e := range r.stringArgsFrom(2) {
		found = append(found, contains(e))
	}
	return r.answer(found)
}

// loadMembership reads a set in order to search it. A set without siblings is not decoded for that.
func (r *request) loadMembership() (contains func(string) bool, err error) {
	if r.pending != nil {
		return membershipOf(r.pending.value)
	}
	it, err := r.loadItem(r.key, r.readLevel())
	if err != nil {
		return nil, err
	}
	if it.Found() && it.Siblings() == nil {
		if set, err := crdt.ParseSet(it.Value); err == nil {
			return set.Contains, nil
		}
	}
	return membershipOf(valueOf(it))
}

func membershipOf(v value) (contains func(string) bool, err error) {
	_, err = asSet(v)
	return v.contains, err
}

// sscan gives the whole set in one page, since it is read as a whole.
func sscan(r *request, set value) error {
	q, err := r.parseScanQuery(2)
	if err != nil {
		return err
	}
	return r.answer([]any{"0", slices.DeleteFunc(set.elements(), func(e string) bool { return !matchGlob(q.pattern, e) })})
}

func sunion(r *request) error {
	var all setReply
	seen := map[string]bool{}
	bytes := 0
	err := r.loadEach(r.stringArgsFrom(1), r.setReplyTypeByte(), func(v value) error {
		_, err := asSet(v)
		for _, e := range v.elements() {
			if !seen[e] {
				e = strings.Clone(e) // or it might keep its whole set in memory
				seen[e], all, bytes = true, append(all, e), bytes+len(e)+entryBytes
			}
		}
		return cmp.Or(err, r.reserveMultiKeyReply(bytes))
	})
	if err != nil {
		return err
	}
	slices.Sort(all)
	return r.answer(all)
}

// intersectOrDiffCommand gives SINTER, which keeps those elements of the first set that are in all others, or SDIFF,
// which keeps those that are in none.
func intersectOrDiffCommand(inOthers bool) func(*request) error {
	return setReadCommand(func(r *request, first value) error {
		kept := first.elements()
		bytes := 0
		for _, e := range kept {
			bytes += len(e) + entryBytes
		}
		if err := r.reserveReply(bytes); err != nil {
			return err
		}
		// The first key is not read again, since it might have changed.
		others := slices.DeleteFunc(r.stringArgsFrom(2), func(key string) bool { return key == r.key })
		if namedAgain := len(others) < len(r.args)-2; namedAgain && !inOthers {
			kept = nil
		}
		err := r.loadEach(others, r.setReplyTypeByte(), func(v value) error {
			_, err := asSet(v)
			kept = slices.DeleteFunc(kept, func(e string) bool { return v.contains(e) != inOthers })
			return err
		})
		return cmp.Or(err, r.answer(setReply(kept)))
	})
}
