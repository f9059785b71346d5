package kvstore

import (
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
)

// A GetOption is an option for [DB.Get] and other reads. Only this package can implement it.
type GetOption interface{ getOption() }

// A PutOption is an option for [DB.Put] and [DB.Update]. Only this package can implement it.
//
// Methods that modify a counter, set or map accept a PutOption that sets the consistency level or the expiry. They
// reject any other with ErrInvalid.
type PutOption interface {
	ChangeOption
	putOption()
}

// A DeleteOption is an option for [DB.Delete]. Only this package can implement it.
type DeleteOption interface{ deleteOption() }

// A WriteOption is an option for both [DB.Put] and [DB.Delete]. Only this package can implement it.
type WriteOption interface {
	PutOption
	DeleteOption
}

// A CounterOption is an option for [Counter.Add]. Only this package can implement it.
type CounterOption interface{ counterOption() }

// A ChangeOption is an option for methods that modify a Counter, Set, Map or Register. Only this package can
// implement it.
type ChangeOption interface {
	CounterOption
	changeOption()
}

// A BatchOption is an option for [DB.Apply]. Only this package can implement it.
type BatchOption interface{ batchOption() }

// A ScanOption is an option for [DB.Scan]. Only this package can implement it.
type ScanOption interface {
	// WatchOption is embedded so that the result of Prefix can also be passed to Watch.
	WatchOption
	scanOption()
}

func (Consistency) getOption()     {}
func (Consistency) putOption()     {}
func (Consistency) deleteOption()  {}
func (Consistency) counterOption() {}
func (Consistency) changeOption()  {}
func (Consistency) batchOption()   {}
func (Consistency) scanOption()    {}

type ttlOption time.Duration

func (ttlOption) putOption() {}

// TTL makes the value expire d after the write's timestamp. The duration is truncated to milliseconds and must be
// at least 1 ms, so TTL(0) causes ErrInvalid. For a value that never expires, omit the option. On a counter, set or
// map, the TTL applies to the key's whole value.
//
// A later Put or Update removes the expiry, unless it sets a new one or has [KeepTTL].
func TTL(d time.Duration) PutOption { return ttlOption(d) }

// An expiresOption is an expiry time in Unix milliseconds, or 0 for no expiry.
type expiresOption int64

func (expiresOption) putOption() {}

// ExpiresAt makes the value expire at t, with millisecond precision. The zero time means never. Use
// ExpiresAt(item.Expires) to keep an existing expiry, which TTL would extend with every write. If a call has both
// options, the last one applies. A time after the year 9999 is capped to the end of that year in UTC.
//
// The expiry is sent between processes as a remaining duration. A write from a client, or one forwarded to another
// member, therefore expires later by its time in transit, and in at most 292 years.
func ExpiresAt(t time.Time) PutOption {
	// Compare seconds, because UnixMilli and After both overflow for extreme times.
	switch {
	case t.IsZero():
		return expiresOption(0)
	case t.Unix() > run.LatestExpiry.Unix():
		t = run.LatestExpiry
	case t.Unix() < 0:
		t = time.Unix(0, 0)
	}
	// Use at least 2, because an expiry time of 0 means "never" and 1 marks a deleted value.
	return expiresOption(max(t.UnixMilli(), 2))
}

// Options for writes.
const (
	// IfAbsent makes a Put or Delete take effect only if the key has no value. Otherwise the call writes nothing
	// and returns a ConflictError with the current Item. If several callers race to create a key, on any nodes, one
	// succeeds.
	//
	// A condition raises the consistency level of its call to Strong. If the level needs more than a majority, as
	// All and EachQuorum do, the call also waits for those owners. The condition may miss a write at a low level
	// such as One, which can then be lost; see [Consistency].
	IfAbsent ifAbsentOption = 1

	// KeepTTL makes a Put or Update keep the value's current expiry. A TTL in the same call applies only if the key
	// has no value. A Put with KeepTTL reads the key first, as Update does.
	KeepTTL keepTTLOption = 1

	// Sloppy lets a Put or Delete succeed when fewer owners are up than its consistency level requires. For each
	// owner that is down, another member stores the write durably as a hint and counts towards the level. Reads do
	// not consult hints, so the write may be invisible at every level until the hints are delivered. A strong
	// call in that time can discard it; see [Consistency].
	//
	// Sloppy causes ErrInvalid unless the cluster was formed with Options.SloppyQuorum. A causal write still needs
	// one live owner to coordinate it.
	Sloppy sloppyOption = 1
)

type sloppyOption uint8

func (sloppyOption) putOption()    {}
func (sloppyOption) deleteOption() {}

type replacesOption struct{ version Version }

// Replaced returns the version passed to Replaces, for code that records calls, such as kvtest.
func (r replacesOption) Replaced() Version { return r.version }

func (replacesOption) putOption()    {}
func (replacesOption) deleteOption() {}

// Replaces makes a write causal: it supersedes exactly the writes that v includes, and other values become
// siblings. The version comes from an Item or an earlier Put. If the option is repeated, the last one applies.
//
// Replaces is not a condition: the write does not fail if the key has changed. For that, use [IfUnchanged].
func Replaces(v Version) WriteOption { return replacesOption{v} }

// applyOptions sets the options of a put or a delete in w.
func applyOptions[Option any](w *coord.Write, opts []Option) error {
	w.Level = coord.Level(consistencyFromOptions(opts, Consistency(w.Level)))
	for _, o := range opts {
		switch o := any(o).(type) {
		case ttlOption:
			w.TTL = time.Duration(o)
			w.Expires = 0
			if w.TTL < time.Millisecond {
				return errs.Invalidf("TTL is %v; use at least 1ms, or no TTL for a value that never expires", w.TTL)
			}
		case expiresOption:
			w.TTL = 0
			w.Expires = int64(o)
		case ifAbsentOption:
			w.IfAbsent = true
		case ifUnchangedOption:
			w.IfUnchanged = true
			w.Seen = o.version.seen
		case keepTTLOption:
			w.KeepTTL = true
		case remoteRequestOptions:
			w.Options = *o.Options
			w.Causal = o.Replaces
			if w.Op == coord.OpDelete {
				w.TTL = 0
				w.KeepTTL = false
			}
			if w.TTL != 0 && w.TTL < time.Millisecond {
				return errs.Invalidf("TTL is %v; use at least 1ms", w.TTL)
			}
		case sloppyOption:
			w.Sloppy = true
		case replacesOption:
			w.Causal = true
			w.Replaces = true
			w.Seen = o.version.seen
		}
	}
	return checkStrongOptions(w)
}

// remoteRequestOptions wraps all options of a remote client's request as a single option.
type remoteRequestOptions struct{ *coord.Options }

func (remoteRequestOptions) putOption()    {}
func (remoteRequestOptions) deleteOption() {}

type ttlIfNoneOption time.Duration

// TTLIfNone makes a counter, set or map expire d after this change, unless it already has an expiry. If every
// change passes TTLIfNone, the value expires d after the first change. With [TTL], it would expire d after the
// latest. If a call has both options, the last one applies.
//
// An addition to an empty set or map always starts a new period.
func TTLIfNone(d time.Duration) ChangeOption { return ttlIfNoneOption(d) }

func (ttlIfNoneOption) counterOption() {}
func (ttlIfNoneOption) changeOption()  {}

// The marker methods below let every PutOption be passed to counters, sets and maps. That is needed for TTL, which
// returns a PutOption. Unsupported options are rejected at run time.

func (ttlOption) counterOption()            {}
func (ttlOption) changeOption()             {}
func (expiresOption) counterOption()        {}
func (expiresOption) changeOption()         {}
func (keepTTLOption) counterOption()        {}
func (keepTTLOption) changeOption()         {}
func (sloppyOption) counterOption()         {}
func (sloppyOption) changeOption()          {}
func (replacesOption) counterOption()       {}
func (replacesOption) changeOption()        {}
func (ifAbsentOption) counterOption()       {}
func (ifAbsentOption) changeOption()        {}
func (ifUnchangedOption) counterOption()    {}
func (ifUnchangedOption) changeOption()     {}
func (remoteRequestOptions) counterOption() {}
func (remoteRequestOptions) changeOption()  {}

// buildMutation returns m with its target (the CRDT kind and map field) set from p, and with opts applied. It also
// returns the consistency level that opts select.
func buildMutation[Option any](p crdtLocation, m crdt.Mutation, opts []Option) (crdt.Mutation, Consistency, error) {
	m.Kind = p.kind
	m.Field = p.field
	expires := false
	keep := false
	for _, o := range opts {
		switch o := any(o).(type) {
		case nil, Consistency:
		case RequestID:
			m.Request = string(o)
		case ttlOption:
			m.TTL = time.Duration(o)
			m.IfNone = false
			expires = true
		case ttlIfNoneOption:
			m.TTL = time.Duration(o)
			m.IfNone = true
			expires = true
		case expiresOption:
			if o == 0 {
				return m, Default, errs.Invalidf("a change cannot remove an expiry{; to keep it, leave ExpiresAt out|}")
			}
			m.TTL = max(time.Until(time.UnixMilli(int64(o))), time.Millisecond)
			m.IfNone = false
		case keepTTLOption:
			keep = true
		default:
			return m, Default, errs.Invalidf("a change to a counter, set or map cannot have a condition{, Sloppy or Replaces|}")
		}
	}
	if expires && m.TTL < time.Millisecond {
		return m, Default, errs.Invalidf("TTL is %v; use at least 1ms", m.TTL)
	}
	m.IfNone = m.IfNone || (keep && m.TTL != 0)
	return m, consistencyFromOptions(opts, Default), nil
}

type ifAbsentOption uint8

func (ifAbsentOption) putOption()    {}
func (ifAbsentOption) deleteOption() {}

type ifUnchangedOption struct{ version Version }

func (ifUnchangedOption) putOption()    {}
func (ifUnchangedOption) deleteOption() {}

// IfUnchanged makes a Put or Delete take effect only if the key has not been written since version v, which comes
// from an Item or an earlier Put. Otherwise the call writes nothing and returns a [ConflictError] with the current
// Item.
//
// Expiry counts as a change. The zero Version matches a key that was never written or whose tombstone has been
// purged; to create a key, use [IfAbsent]. A call with an unknown outcome is safe to retry, because it cannot take
// effect twice.
//
// The condition may miss a write at a low level such as [One], which can then be lost. See [Consistency].
func IfUnchanged(v Version) WriteOption { return ifUnchangedOption{v} }

type keepTTLOption uint8

func (keepTTLOption) putOption() {}
