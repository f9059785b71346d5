package resp

import (
	"errors"
	"math"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/vclock"
)

// A pendingValue is what a key is to hold when a step is over. The commands of that step read and change it
// in the place of the node: see request.draft. A copy of it is a state to go back to.
type pendingValue struct {
	value
	key       string
	hasKey    bool           // a step without one is not sent to the node
	now       time.Time      // which stands still, so that nothing expires halfway
	seen      vclock.History // by the version and the state that the step has found
	changed   bool
	deleted   bool // a command has deleted the key, and not only removed the elements that it has seen
	ownsValue bool // APPEND has made the bytes, and may use the room behind them
}

func (p *pendingValue) put(data []byte, expires time.Time) {
	switch {
	case !expires.IsZero() && !expires.After(p.now):
		p.delete()
		return
	case len(data) > 0 && len(data) == len(p.Value) && &data[0] == &p.Value[0]:
		// Only the expiry is new, so the state and its edits stay.
		p.Item = kvstore.NewItem(p.key, data)
	default:
		p.value = valueOf(kvstore.NewItem(p.key, p.encodeNewValue(data)))
		p.ownsValue = false
	}
	p.Expires = expires
	p.changed = true
}

func (p *pendingValue) delete() {
	p.clear()
	p.deleted = true
}

// clear leaves the draft without a value.
func (p *pendingValue) clear() {
	p.value = value{}
	p.changed = true
	p.ownsValue = false
}

// expiry is that of the value. An empty set passes none on.
func (p *pendingValue) expiry() time.Time {
	if !p.exists() {
		return time.Time{}
	}
	return p.Expires
}

// lastUsableStamp is the highest that leaves a step room for its dots. No clock reaches it, but a SET may store bytes that
// read as a counter with any stamp.
const lastUsableStamp = math.MaxUint64 - 1<<32

// mutate changes a counter or set, which stays one that the node can merge.
func (p *pendingValue) mutate(m crdt.Mutation) error {
	state := p.state
	changes := []crdt.Mutation{m}
	if max(p.seen.Max().Stamp, state.Context().Max().Stamp) > lastUsableStamp {
		return errWrongType
	}
	switch {
	case state.Kind() == m.Kind && m.Kind == crdt.SetKind && p.exists():
		if err := m.Check(); err != nil {
			return errorf("%v", err)
		}
		p.recordSetEdit(m)
		if p.exists() {
			p.put(p.Value, p.Expires)
		} else {
			p.clear() // The expiry goes with the last element.
		}
		return nil
	case state.Kind() == m.Kind:
	case !p.exists() || p.isPlaceholder():
		state = crdt.State{}
	case state.Kind() != 0 || m.Kind != crdt.CounterKind:
		return errWrongType
	default:
		start, err := initialCountMutation(p.Value)
		if err != nil {
			return err
		}
		changes = []crdt.Mutation{start, m}
	}
	data, err := p.applyAndEncode(state, changes...)
	if err == nil {
		p.put(data, p.expiry())
	}
	return err
}

// applyAndEncode encodes what some mutations make of a state. The node replaces their dots by that of its ballot.
func (p *pendingValue) applyAndEncode(state crdt.State, changes ...crdt.Mutation) ([]byte, error) {
	state = state.See(p.seen)
	for _, m := range changes {
		if err := m.Check(); err != nil {
			return nil, errorf("%v", err)
		}
		var err error
		dot := vclock.Dot{Actor: vclock.StrongActor, Stamp: state.Context().Max().Stamp + 1}
		if state, err = state.Apply(m, dot); err != nil { // its kind and its names are right
			return nil, errOverflow
		}
	}
	return state.Append(nil), nil
}

// encodeNewValue gives what to hold for a new string. A counter that is set to a number counts the difference, so that an
// increment that was on its way is neither lost nor brings the old count back.
func (p *pendingValue) encodeNewValue(data []byte) []byte {
	if p.state.Kind() != crdt.CounterKind {
		return data
	}
	n, parseErr := parseInt(data)
	old, err := p.state.Count()
	overflows := (n-old < n) != (old > 0)
	switch {
	case parseErr != nil || err != nil || overflows:
		return data
	case n == old:
		return p.Value
	}
	counted := *p
	if err := counted.mutate(crdt.Mutation{Kind: crdt.CounterKind, Delta: n - old}); err != nil {
		return data
	}
	return counted.Value
}

// bytesToStore gives the bytes to write when the step is over.
func (p *pendingValue) bytesToStore() []byte {
	if p.edits == nil {
		return p.Value
	}
	data, err := p.applyAndEncode(p.state, p.edits.mutation())
	if err != nil { // It cannot fail, since each edit was checked and a set cannot overflow.
		return p.Value
	}
	return data
}

// updateAtomically lets edit change the key as one step in its order, at a level. edit may run more than once, and
// its error leaves the key as it is. Where that level takes no ballots the error is bridge.ErrNoBallot.
func (r *request) updateAtomically(key string, level kvstore.Consistency, edit func(*pendingValue) error) error {
	var step bridge.Step
	var editErr error
	change := func(it kvstore.Item) ([]byte, error) {
		pending := pendingValue{value: valueOf(it), key: key, hasKey: true, now: r.server.db.Time()}
		pending.seen = it.Version.Clock().Past.Join(pending.state.Context())
		editErr = edit(&pending)
		switch {
		case editErr != nil || !pending.changed:
			return nil, errUnchanged
		case !pending.exists():
			step.SparesUnseen = !pending.deleted // A removal undoes only the additions that it has seen.
			return nil, kvstore.DeleteKey
		}
		step.Expires = r.server.clampExpiry(pending.Expires)
		return pending.bytesToStore(), nil
	}
	for outcomeUnknown := false; ; {
		r.releaseValueMemory()
		err := r.server.node.Step(r.valueMemoryClaim(), key, &step, change, level)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, errUnchanged):
			return editErr // an earlier attempt may have been seen, but a plain write has replaced it
		case errors.Is(err, kvstore.ErrConflict):
			outcomeUnknown = outcomeUnknown || kvstore.OutcomeOf(err) == kvstore.Unknown
		case outcomeUnknown:
			return withUnknownOutcome(err)
		default:
			return err
		}
	}
}

// tryUpdateAtomically is step for the commands that work without ballots too. It reports whether it has dealt with
// the command: not at a write level below a majority, nor before the cluster has begun format 3.
func (r *request) tryUpdateAtomically(key string, edit func(*pendingValue) error) (done bool, err error) {
	if r.pending != nil {
		return true, edit(r.pending)
	}
	err = r.updateAtomically(key, r.server.opts.Write, edit)
	return err != bridge.ErrNoBallot, err
}

// now is the time by which a command judges expiries.
func (r *request) now() time.Time {
	if r.pending != nil {
		return r.pending.now
	}
	return r.server.db.Time()
}
