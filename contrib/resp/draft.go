package resp

import (
	"errors"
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
	key     string
	hasKey  bool           // a step without one is not sent to the node
	now     time.Time      // which stands still, so that nothing expires halfway
	seen    vclock.History // by the version and the state that the step has found
	changed bool
	// discarded says that nothing builds on the counter or set that was found: a command has deleted the key, or has
	// put a string that is no number. To remove the last element of a set is not to discard it.
	discarded bool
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
		d.value, d.ownsValue = valueOf(kvstore.NewItem(d.key, data)), false
		if _, notNumber := parseInt(data); notNumber != nil && d.state.Kind() == 0 {
			d.discarded = true
		}
	}
	d.Expires, d.changed = expires, true
}

func (d *draft) delete() {
	d.clear()
	d.discarded = true
}

// clear leaves the draft without a value.
func (d *draft) clear() { d.value, d.changed, d.ownsValue = value{}, true, false }

// expiry is that of the value. An empty set passes none on.
func (d *draft) expiry() time.Time {
	if !d.exists() {
		return time.Time{}
	}
	return d.Expires
}

// mutate changes a counter or set, which stays one that the node can merge.
func (d *draft) mutate(m crdt.Mutation) error {
	state, changes := d.state, []crdt.Mutation{m}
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
	return d.apply(state, changes...)
}

// apply puts what some mutations make of a state. The node replaces their dots by that of its ballot.
func (d *draft) apply(state crdt.State, changes ...crdt.Mutation) error {
	state = state.See(d.seen)
	for _, m := range changes {
		if err := m.Check(); err != nil {
			return errorf("%v", err)
		}
		var err error
		dot := vclock.Dot{Actor: vclock.StrongActor, Stamp: state.Context().Max().Stamp + 1}
		if state, err = state.Apply(m, dot); err != nil { // its kind and its names are right
			return errOverflow
		}
	}
	d.put(state.Append(nil), d.expiry())
	return nil
}

// storedOver gives the bytes to write in the place of what was found. A counter that was set to a number
// counts the difference, so that an increment that was on its way is neither lost nor brings the old
// count back.
func (d *draft) storedOver(found draft) []byte {
	if d.edits != nil {
		_ = d.apply(d.state, d.edits.mutation()) // each was checked, and a set cannot overflow
	}
	if found.state.Kind() != crdt.CounterKind || d.discarded {
		return d.Value
	}
	text, _ := d.text()
	n, bad := parseInt(text)
	old, err := found.state.Count()
	overflows := (n-old < n) != (old > 0)
	if bad != nil || err != nil || overflows {
		return d.Value
	}
	if n != old && found.mutate(crdt.Mutation{Kind: crdt.CounterKind, Delta: n - old}) != nil {
		return d.Value
	}
	return found.Value
}

// step lets edit change the key as one step in its order, at a level. edit may run more than once, and
// its error leaves the key as it is. Where that level takes no ballots the error is bridge.ErrNoBallot.
func (r *request) step(key string, level kvstore.Consistency, edit func(*draft) error) error {
	var step bridge.Step
	var stopped error
	change := func(it kvstore.Item) ([]byte, error) {
		found := draft{value: valueOf(it), key: key, hasKey: true, now: r.db.Time()}
		found.seen = it.Version.Clock().Past.Join(found.state.Context())
		d := found
		stopped = edit(&d)
		switch {
		case stopped != nil || !d.changed:
			return nil, errUnchanged
		case !d.exists():
			step.SparesUnseen = !d.discarded // A removal undoes only the additions that it has seen.
			return nil, kvstore.DeleteKey
		}
		step.Expires = r.bounded(d.Expires)
		return d.storedOver(found), nil
	}
	for inDoubt := false; ; {
		r.releaseValues()
		err := r.node.Step(r.claimValues(), key, &step, change, level)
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
	err = r.step(key, r.opts.Write, edit)
	return err != bridge.ErrNoBallot, err
}

// now is the time by which a command judges expiries.
func (r *request) now() time.Time {
	if r.draft != nil {
		return r.draft.now
	}
	return r.db.Time()
}
