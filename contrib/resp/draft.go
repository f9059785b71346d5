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

// A draft is what a key is to hold when a step is over. The commands of that step read and change it
// in the place of the node: see request.draft. A copy of it is a state to go back to.
type draft struct {
	value
	key       string
	hasKey    bool           // a step without one is not sent to the node
	now       time.Time      // which stands still, so that nothing expires halfway
	seen      vclock.History // by the version and the state that the step has found
	changed   bool
	deleted   bool // a command has deleted the key, and not only removed the elements that it has seen
	ownsValue bool // APPEND has made the bytes, and may use the room behind them
}

func (d *draft) put(data []byte, expires time.Time) {
	switch {
	case !expires.IsZero() && !expires.After(d.now):
		d.delete()
		return
	case len(data) > 0 && len(data) == len(d.Value) && &data[0] == &d.Value[0]:
		// Only the expiry is new, so the state and its edits stay.
		d.Item = kvstore.NewItem(d.key, data)
	default:
		d.value = valueOf(kvstore.NewItem(d.key, d.bytesFor(data)))
		d.ownsValue = false
	}
	d.Expires = expires
	d.changed = true
}

func (d *draft) delete() {
	d.clear()
	d.deleted = true
}

// clear leaves the draft without a value.
func (d *draft) clear() {
	d.value = value{}
	d.changed = true
	d.ownsValue = false
}

// expiry is that of the value. An empty set passes none on.
func (d *draft) expiry() time.Time {
	if !d.exists() {
		return time.Time{}
	}
	return d.Expires
}

// lastUsableStamp is the highest that leaves a step room for its dots. No clock reaches it, but a SET may store bytes that
// read as a counter with any stamp.
const lastUsableStamp = math.MaxUint64 - 1<<32

// mutate changes a counter or set, which stays one that the node can merge.
func (d *draft) mutate(m crdt.Mutation) error {
	state := d.state
	changes := []crdt.Mutation{m}
	if max(d.seen.Max().Stamp, state.Context().Max().Stamp) > lastUsableStamp {
		return errWrongType
	}
	switch {
	case state.Kind() == m.Kind && m.Kind == crdt.SetKind && d.exists():
		if err := m.Check(); err != nil {
			return errorf("%v", err)
		}
		d.edit(m)
		if d.exists() {
			d.put(d.Value, d.Expires)
		} else {
			d.clear() // The expiry goes with the last element.
		}
		return nil
	case state.Kind() == m.Kind:
	case !d.exists() || d.blank():
		state = crdt.State{}
	case state.Kind() != 0 || m.Kind != crdt.CounterKind:
		return errWrongType
	default:
		start, err := startAt(d.Value)
		if err != nil {
			return err
		}
		changes = []crdt.Mutation{start, m}
	}
	data, err := d.applied(state, changes...)
	if err == nil {
		d.put(data, d.expiry())
	}
	return err
}

// applied encodes what some mutations make of a state. The node replaces their dots by that of its ballot.
func (d *draft) applied(state crdt.State, changes ...crdt.Mutation) ([]byte, error) {
	state = state.See(d.seen)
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

// bytesFor gives what to hold for a new string. A counter that is set to a number counts the difference, so that an
// increment that was on its way is neither lost nor brings the old count back.
func (d *draft) bytesFor(data []byte) []byte {
	if d.state.Kind() != crdt.CounterKind {
		return data
	}
	n, bad := parseInt(data)
	old, err := d.state.Count()
	overflows := (n-old < n) != (old > 0)
	switch {
	case bad != nil || err != nil || overflows:
		return data
	case n == old:
		return d.Value
	}
	counted := *d
	if err := counted.mutate(crdt.Mutation{Kind: crdt.CounterKind, Delta: n - old}); err != nil {
		return data
	}
	return counted.Value
}

// stored gives the bytes to write when the step is over.
func (d *draft) stored() []byte {
	if d.edits == nil {
		return d.Value
	}
	data, err := d.applied(d.state, d.edits.mutation())
	if err != nil { // It cannot fail, since each edit was checked and a set cannot overflow.
		return d.Value
	}
	return data
}

// step lets edit change the key as one step in its order, at a level. edit may run more than once, and
// its error leaves the key as it is. Where that level takes no ballots the error is bridge.ErrNoBallot.
func (r *request) step(key string, level kvstore.Consistency, edit func(*draft) error) error {
	var step bridge.Step
	var stopped error
	change := func(it kvstore.Item) ([]byte, error) {
		d := draft{value: valueOf(it), key: key, hasKey: true, now: r.server.db.Time()}
		d.seen = it.Version.Clock().Past.Join(d.state.Context())
		stopped = edit(&d)
		switch {
		case stopped != nil || !d.changed:
			return nil, errUnchanged
		case !d.exists():
			step.SparesUnseen = !d.deleted // A removal undoes only the additions that it has seen.
			return nil, kvstore.DeleteKey
		}
		step.Expires = r.server.bounded(d.Expires)
		return d.stored(), nil
	}
	for inDoubt := false; ; {
		r.releaseValues()
		err := r.server.node.Step(r.claimValues(), key, &step, change, level)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, errUnchanged):
			return stopped // an earlier attempt may have been seen, but a plain write has replaced it
		case errors.Is(err, kvstore.ErrConflict):
			inDoubt = inDoubt || kvstore.OutcomeOf(err) == kvstore.Unknown
		case inDoubt:
			return uncertain(err)
		default:
			return err
		}
	}
}

// tryStep is step for the commands that work without ballots too. It reports whether it has dealt with
// the command: not at a write level below a majority, nor before the cluster has begun format 3.
func (r *request) tryStep(key string, edit func(*draft) error) (done bool, err error) {
	if r.draft != nil {
		return true, edit(r.draft)
	}
	err = r.step(key, r.server.opts.Write, edit)
	return err != bridge.ErrNoBallot, err
}

// now is the time by which a command judges expiries.
func (r *request) now() time.Time {
	if r.draft != nil {
		return r.draft.now
	}
	return r.server.db.Time()
}
