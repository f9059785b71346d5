package kvstore

import (
	"context"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/wording"
)

// This file has the levels and the other options of single calls.

// Consistency is a level: how many of a key's owners must answer before a call
// returns. It is itself an option of every verb: db.Get(ctx, k, kvstore.One). Of
// several in one call the last counts.
type Consistency uint8

const (
	// Default is the level in Options.
	Default Consistency = iota
	// One owner's answer is enough.
	One
	// Quorum is a majority of the owners. Reads and writes at Quorum intersect.
	Quorum
	// All owners.
	All
	// LocalOne is one owner in the data centre of the node that is asked.
	LocalOne
	// LocalQuorum is a majority of the owners in that data centre. Reads and writes
	// there intersect; those in different data centres need not.
	LocalQuorum
	// EachQuorum is a majority of the owners in every data centre that has some. It
	// intersects with every LocalQuorum.
	EachQuorum
	// Strong is linearizable for each key: all calls at this level, through any nodes, take effect
	// one at a time, each at some moment between its start and its end. Plain writes at Quorum that
	// do not overlap each other are part of that order. It needs a majority of the key's owners, over
	// all data centres.
	//
	// It is a level of Get, GetMany, Put, Delete and Update. With Sloppy or Replaces, in a Batch, in
	// a Scan and for counters, sets and maps it is ErrInvalid; these take a default of Strong as Quorum.
	Strong
)

// AtLeast is the level of n owners. n below 1, or above the number of replicas,
// is refused by the call that uses it.
func AtLeast(n int) Consistency {
	return Consistency(coord.AtLeast) + Consistency(min(max(n, 0), 127)) // more than MaxReplicas is refused whatever it is
}

// String gives the level's name.
func (c Consistency) String() string { return coord.Level(c).String() }

// levelFromOptions is the last level among the options of a call, or else level.
func levelFromOptions[Option any](opts []Option, fallback Consistency) Consistency {
	for _, o := range opts {
		if c, ok := any(o).(Consistency); ok && c != Default {
			fallback = c
		}
	}
	return fallback
}

// A GetOption is an option of Get. The set is closed.
type GetOption interface{ getOption() }

// A PutOption is an option of Put. Changes of counters, sets and maps take those about expiry too, and
// refuse the others with ErrInvalid. The set is closed.
type PutOption interface {
	ChangeOption
	putOption()
}

// A DeleteOption is an option of Delete. The set is closed.
type DeleteOption interface{ deleteOption() }

// A WriteOption is an option of Put and of Delete. The set is closed.
type WriteOption interface {
	PutOption
	DeleteOption
}

// A CounterOption is an option of Counter.Add. The set is closed.
type CounterOption interface{ counterOption() }

// A ChangeOption is an option of what changes a Counter, a Set, a Map or a Register. The set is
// closed.
type ChangeOption interface {
	CounterOption
	changeOption()
}

// A BatchOption is an option of Apply. The set is closed.
type BatchOption interface{ batchOption() }

// A ScanOption is an option of Scan. The set is closed.
type ScanOption interface {
	WatchOption // which a Prefix is, too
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

// TTL makes the value expire d after the coordinator stamped it. d is at least
// one millisecond; finer parts are dropped. With a change of a counter, set or map it is for
// the whole value at the key. TTL(0) is ErrInvalid: for a value that never expires, give no TTL.
func TTL(d time.Duration) PutOption { return ttlOption(d) }

type expiresOption int64 // in Unix milliseconds, or 0

func (expiresOption) putOption() {}

// ExpiresAt makes the value expire at t, to the millisecond; the zero time is never. So
// ExpiresAt(item.Expires) keeps an expiry where it is, which a TTL would put off with each write.
// Of it and TTL the last counts.
//
// Between processes it travels as the time that is left. A write by a client, or one that another
// member coordinates, expires later by the time that it took to get there.
func ExpiresAt(t time.Time) PutOption {
	if t.IsZero() {
		return expiresOption(0)
	}
	return expiresOption(max(t.UnixMilli(), 1))
}

// These options of writes take no argument.
const (
	// IfAbsent lets a Put or a Delete take effect only if the key has no value. Otherwise the error is a
	// ConflictError with the current Item, and nothing was written. Of all callers that try at the same
	// time, through any nodes, one succeeds.
	//
	// A condition raises the level of its call to Strong.
	IfAbsent absentOption = 1

	// KeepTTL lets a Put or an Update change the value and leave its expiry as it is. A TTL beside it
	// counts only if the key has no value. Such a Put reads the key first, as Update does.
	KeepTTL keepTTLOption = 1

	// Sloppy lets a Put or Delete count hints: for each owner that is down another member
	// keeps the write, durably, and counts towards the level in its place, until it has
	// handed the write over. So writes go on where fewer owners are up than the level needs.
	// Reads do not ask those members: what was written is not lost, but may not be seen at
	// any level before it was handed over.
	//
	// It needs a cluster that was formed with Options.SloppyQuorum; elsewhere it is
	// ErrInvalid. A causal write needs one live owner all the same, which coordinates it.
	Sloppy sloppyOption = 1
)

type sloppyOption uint8

func (sloppyOption) putOption()    {}
func (sloppyOption) deleteOption() {}

type replacesOption struct{ version Version }

// Replaced gives v, for those who keep a record of calls (kvtest does).
func (r replacesOption) Replaced() Version { return r.version }

func (replacesOption) putOption()    {}
func (replacesOption) deleteOption() {}

// Replaces makes the write causal: it supersedes exactly what v has seen, the
// version of an Item that was read or what an earlier Put returned. Values that v
// has not seen become siblings. Of several the last counts.
//
// It is no condition: the write never fails because the key has changed.
func Replaces(v Version) WriteOption { return replacesOption{v} }

// applyOptions sets the options of a put or a delete in w.
func applyOptions[Option any](w *coord.Write, opts []Option) error {
	w.Level = coord.Level(levelFromOptions(opts, Consistency(w.Level)))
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
		case absentOption:
			w.IfAbsent = true
		case unchangedOption:
			w.IfUnchanged = true
			w.Seen = o.version.seen
		case keepTTLOption:
			w.KeepTTL = true
		case clientOptions:
			w.Options, w.Causal = *o.Options, o.Replaces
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

// clientOptions are those of a client's call, as they have come.
type clientOptions struct{ *coord.Options }

func (clientOptions) putOption()    {}
func (clientOptions) deleteOption() {}

// WithSession gives a context whose calls, on any nodes of one cluster, see what
// calls with it have written and read before, at whatever level: a Get at One that
// meets an owner which is behind asks more of them, and fails with ErrUnavailable
// rather than go back. A plain Put is stamped above what the session has seen of
// its key.
//
// A session remembers 1,000 keys, those that come first. Calls for others are made
// at Quorum, if the level is lower.
//
// Scan does not heed sessions: where the owners that it asks have not heard of a key yet
// there is nothing that could be compared with what was seen. At Quorum it includes what
// was written at Quorum.
func WithSession(ctx context.Context) context.Context { return session.With(ctx) }

type ttlIfNoneOption time.Duration

// TTLIfNone makes a counter, set or map expire d after this change, unless it has an expiry already.
// Given with every change it counts from the first, where TTL counts from the last. Of the two the last
// one in a call counts.
func TTLIfNone(d time.Duration) ChangeOption { return ttlIfNoneOption(d) }

func (ttlIfNoneOption) counterOption() {}
func (ttlIfNoneOption) changeOption()  {}

// TTL gives a PutOption, so all of those have to be options of changes.

func (ttlOption) counterOption()       {}
func (ttlOption) changeOption()        {}
func (expiresOption) counterOption()   {}
func (expiresOption) changeOption()    {}
func (keepTTLOption) counterOption()   {}
func (keepTTLOption) changeOption()    {}
func (sloppyOption) counterOption()    {}
func (sloppyOption) changeOption()     {}
func (replacesOption) counterOption()  {}
func (replacesOption) changeOption()   {}
func (absentOption) counterOption()    {}
func (absentOption) changeOption()     {}
func (unchangedOption) counterOption() {}
func (unchangedOption) changeOption()  {}
func (clientOptions) counterOption()   {}
func (clientOptions) changeOption()    {}

// buildMutation completes m with its place and with the options of its call, and gives their level.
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
				return m, Default, errs.Invalidf("a change cannot take an expiry away{; to keep it, leave ExpiresAt out|}")
			}
			m.TTL = max(time.UnixMilli(int64(o)).Sub(run.Now()), time.Millisecond)
			m.IfNone = false
		case keepTTLOption:
			keep = true
		default:
			return m, Default, errs.Invalidf("a change of a counter, set or map takes no condition{, no Sloppy and no Replaces|}")
		}
	}
	if expires && m.TTL < time.Millisecond {
		return m, Default, errs.Invalidf("TTL is %v; use at least 1ms", m.TTL)
	}
	m.IfNone = m.IfNone || (keep && m.TTL != 0)
	return m, levelFromOptions(opts, Default), nil
}

// ParseConsistency reads a level from a flag or a setting: its name, as String gives it, or a number of
// owners. Case, blanks, hyphens and underscores do not matter. Anything else is ErrInvalid.
func ParseConsistency(s string) (Consistency, error) {
	for level := range Strong + 1 {
		if matchesLevelName(s, level.String()) {
			return level, nil
		}
	}
	if n, err := strconv.Atoi(s); err == nil && n > 0 {
		return AtLeast(n), nil
	}
	return Default, unknownLevelError{}
}

// matchesLevelName reports whether s is the name, but for case and what stands between words.
func matchesLevelName(s, name string) bool {
	first, second, _ := strings.Cut(name, " ")
	if len(s) < len(first) || !strings.EqualFold(s[:len(first)], first) {
		return false
	}
	return strings.EqualFold(strings.TrimLeft(s[len(first):], " -_"), second)
}

// levelNames gives the names from One to Strong, with between in the place of blanks.
func levelNames(separator string) (names []string) {
	for level := One; level <= Strong; level++ {
		names = append(names, strings.ReplaceAll(level.String(), " ", separator))
	}
	return names
}

// An unknownLevelError has only advice as its text, since its reader names the flag or the parameter.
type unknownLevelError struct{}

func (unknownLevelError) Unwrap() error { return ErrInvalid }

func (unknownLevelError) Error() string {
	separator := "_"
	if wording.Own() == wording.Kvctl {
		separator = "-"
	}
	return "use " + strings.Join(levelNames(separator), ", ") + " or a number of replicas"
}
