package resp

import (
	"bytes"
	"cmp"
	"slices"
	"time"
)

// The commands in this file atomically read and modify a string. They operate on request.pending.

// conditionalSet handles a SET that has the NX, XX or GET option.
var conditionalSet = &command{
	name:        "set",
	arity:       -3,
	class:       classReadWrite,
	flags:       flagOneKey | flagWrites | flagTTL | flagFetches,
	edit:        setConditionally,
	runCombined: runAsOneAtomicUpdate,
}

// hasOption reports whether a SET request has any of the named options.
func (r *request) hasOption(names ...string) bool {
	return slices.ContainsFunc(r.args[3:], func(arg []byte) bool {
		return slices.ContainsFunc(names, func(name string) bool { return bytes.EqualFold(arg, []byte(name)) })
	})
}

func setConditionally(r *request) error {
	a, err := r.parseSetArgs()
	if err != nil {
		return err
	}
	conditionMet := !((a.nx && r.pending.exists()) || (a.xx && !r.pending.exists()))
	switch {
	case a.get:
		err = get(r)
	case conditionMet:
		r.answer(statusOK)
	default:
		r.answer(nil)
	}
	if err != nil || !conditionMet {
		return err
	}
	return r.applySet(a)
}

// setnx implements SETNX and MSETNX. MSETNX is limited to one key, which it may name several times.
func setnx(r *request) error {
	if len(r.args)%2 == 0 {
		return r.wrongArityError()
	}
	for _, key := range r.keys() {
		if string(key) != r.key {
			return errCrossSlot
		}
	}
	data := r.args[len(r.args)-1]
	absent := !r.pending.exists()
	if absent {
		r.pending.put(data, time.Time{})
	}
	return cmp.Or(rejectCRDTEncoding(data), r.answer(absent))
}

func getset(r *request) error {
	err := cmp.Or(rejectCRDTEncoding(r.args[2]), get(r))
	r.pending.put(r.args[2], time.Time{})
	return err
}

func getdel(r *request) error {
	err := get(r)
	if r.pending.exists() {
		r.pending.delete()
	}
	return err
}

func getex(r *request) (err error) {
	pending := r.pending
	expires := pending.Expires
	switch n := len(r.args); {
	case n == 2:
	case n == 3 && r.upperArg(2) == "PERSIST":
		expires = time.Time{}
	case n == 4 && optionExpiryFormats[r.upperArg(2)] != expiryFormat{}:
		expires, err = optionExpiryFormats[r.upperArg(2)].parse(r, 3, 1)
	default:
		return errSyntax
	}
	if typeErr := get(r); typeErr != nil || !pending.exists() {
		return typeErr
	}
	// Redis counts an explicit expiry as a change for WATCH, even if the key already has it.
	if len(r.args) == 4 || !expires.Equal(pending.Expires) {
		pending.put(pending.Value, expires)
	}
	return err
}

func appendCommand(r *request) error {
	text, err := r.pending.text()
	if err != nil {
		return err
	}
	if len(text)+len(r.args[2]) > clientLimits.bytes {
		return errorf("string exceeds maximum allowed size")
	}
	if !r.pending.ownsValue {
		text = slices.Clip(text)
	}
	text = append(text, r.args[2]...)
	r.pending.put(text, r.pending.expiry())
	r.pending.ownsValue = len(r.args[2]) > 0 || r.pending.ownsValue
	return cmp.Or(rejectCRDTEncoding(text), r.answer(len(text)))
}

func incrByFloat(r *request) error {
	text, err := r.pending.text()
	if err != nil {
		return err
	}
	old, oldIsValid := parseFloat(zeroIfMissing(text))
	delta, deltaIsValid := parseFloat(r.args[2])
	if !oldIsValid || !deltaIsValid {
		return errNotFloat
	}
	text, err = formatSum(old, delta)
	if err != nil {
		return err
	}
	r.pending.put(text, r.pending.expiry())
	return r.answer(text)
}
