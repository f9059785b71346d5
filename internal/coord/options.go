package coord

import (
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/vclock"
)

// Options are all that the caller of a write has said besides its key and value. They travel as one
// value, from the caller to the node that carries the write out, so that none is dropped on the way.
type Options struct {
	Level   Level
	TTL     time.Duration // 0 is for ever
	Expires int64         // in Unix milliseconds; if not 0 it takes the place of TTL
	Sloppy  bool
	// Replaces says that the caller gave Seen: what a causal write supersedes.
	Replaces bool
	Seen     vclock.Version

	// Messages carry the rest by AppendMore, without looking into it.

	// IfAbsent and IfUnchanged are conditions. The version of the second is Seen.
	IfAbsent, IfUnchanged bool
	// KeepTTL keeps the deadline of the value that is replaced. Touch keeps all but the deadline.
	KeepTTL, Touch bool
}

// Deadline is when a value expires that is written now, in Unix milliseconds; 0 is never.
func (o *Options) Deadline(now time.Time) int64 {
	if o.Expires != 0 || o.TTL == 0 {
		return o.Expires
	}
	return now.Add(o.TTL).UnixMilli()
}

// Conditional reports whether the write depends on what the key holds.
func (o *Options) Conditional() bool { return o.IfAbsent || o.IfUnchanged || o.Touch }

func (o *Options) moreFlags() [4]*bool {
	return [...]*bool{&o.IfAbsent, &o.IfUnchanged, &o.KeepTTL, &o.Touch}
}

// HasMore reports whether AppendMore has anything to add.
func (o *Options) HasMore() bool { return o.Conditional() || o.KeepTTL }

// AppendMore encodes the options that version 0.2.0 does not have.
//
//	flags 1 | version as text, with IfUnchanged
func (o *Options) AppendMore(b []byte) []byte {
	var flags byte
	for i, set := range o.moreFlags() {
		if *set {
			flags |= 1 << i
		}
	}
	b = append(b, flags)
	if o.IfUnchanged {
		text, _ := o.Seen.MarshalText() // it never fails
		b = append(b, text...)
	}
	return b
}

var errNewerOption = errs.Invalidf("the write has an option that this node does not know; upgrade the node")

// DecodeMore is the reverse. It refuses what it does not know, since that would change the meaning.
func (o *Options) DecodeMore(b []byte) error {
	all := o.moreFlags()
	if len(b) == 0 || b[0] == 0 || b[0]>>len(all) != 0 {
		return errNewerOption
	}
	for i, flag := range all {
		*flag = b[0]>>i&1 == 1
	}
	if o.IfUnchanged {
		return o.Seen.UnmarshalText(b[1:])
	}
	if len(b) > 1 {
		return errNewerOption
	}
	return nil
}
