package kvstore

import (
	"cmp"
	"iter"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/vclock"
)

// This file has what it takes to implement KV in another package: in a fake, a cache or a client.

// A Call is what the options of one call say. A field is zero where they say nothing.
type Call struct {
	Level    Consistency
	TTL      time.Duration // of ExpiresAt, what is left of it
	Sloppy   bool
	Replaces *Version
	// IfAbsent and IfUnchanged are conditions; Level is then Strong. A KV that cannot keep them, or
	// KeepTTL, must refuse the call with ErrInvalid.
	IfAbsent    bool
	IfUnchanged *Version
	KeepTTL     bool
	// Prefix, Cursor and KeysOnly are those of a Scan. A Group is given as the prefix that just its keys have.
	Prefix   string
	Cursor   Cursor // always a key, also if the option was in the form of Cursor.Text
	KeysOnly bool
	// NamePrefix is a Prefix that was given beside a Group. The field Prefix is then the group's, followed by this.
	// Padding follows the name in a key, so a key with that Prefix counts only if its name begins with NamePrefix.
	NamePrefix string
	// Key, WatchCursor and Heartbeat are those of a Watch, which may have a Prefix instead of a Key.
	Key         string
	WatchCursor WatchCursor
	Heartbeat   bool
	// RepairWith are the nodes that a Repair is limited to.
	RepairWith []string
}

// CallOf reads the options of any call, for those who implement KV. It fails with ErrInvalid for a
// TTL that is too short, a Cursor that is corrupted or of another group, and options that do not go together.
func CallOf[Option any](opts []Option) (Call, error) {
	var w coord.Write
	err := applyOptions(&w, opts)
	c := Call{Level: Consistency(w.Level), TTL: w.TTL, Sloppy: w.Sloppy, IfAbsent: w.IfAbsent, KeepTTL: w.KeepTTL}
	if w.IfUnchanged {
		c.IfUnchanged = &Version{w.Seen}
	}
	if w.Expires != 0 {
		c.TTL = max(time.UnixMilli(w.Expires).Sub(run.Now()), time.Millisecond)
	}
	if w.Replaces {
		c.Replaces = &Version{w.Seen}
	}
	ofGroup := ""
	for _, o := range opts {
		switch o := any(o).(type) {
		case prefixOption:
			c.Prefix = string(o)
		case Group:
			ofGroup = group.Prefix(string(o))
		case Cursor:
			c.Cursor = o
		case detailOption:
			c.KeysOnly = o == KeysOnly
		case keyOption:
			c.Key = string(o)
			if o == "" {
				err = errs.Invalidf("the key is empty")
			}
		case WatchCursor:
			c.WatchCursor = o
		case heartbeatOption:
			c.Heartbeat = true
		case repairWithOption:
			c.RepairWith = append(c.RepairWith, string(o))
		}
	}
	if c.Cursor != "" {
		key, bad := c.Cursor.decode(cmp.Or(ofGroup, c.Prefix))
		c.Cursor = Cursor(key)
		err = cmp.Or(err, bad)
	}
	if ofGroup != "" {
		c.Prefix, c.NamePrefix = ofGroup+c.Prefix, c.Prefix
	}
	switch _, ofWatch := any(opts).([]WatchOption); {
	case ofWatch && c.KeysOnly:
		err = errs.Invalidf("a watch always tells values{; leave KeysOnly out|}")
	case ofWatch && c.NamePrefix != "":
		err = errs.Invalidf("watch a group or a prefix, not both")
	}
	return c, err
}

// A BatchWrite is one operation of a Batch, with its own options.
type BatchWrite struct {
	Key string
	// Value is nil for a Delete. It must not be modified.
	Value []byte
	Call
}

// Writes gives the operations in their order, each with the error of CallOf for its options.
func (b *Batch) Writes() iter.Seq2[BatchWrite, error] {
	return func(yield func(BatchWrite, error) bool) {
		for _, o := range b.ops {
			call, err := CallOf(o.put)
			if o.op == coord.OpDelete {
				call, err = CallOf(o.delete)
			}
			if !yield(BatchWrite{o.key, o.value, call}, err) {
				return
			}
		}
	}
}

// NewItem makes an item that is Found, for those who implement KV and set its other fields. It
// keeps value and siblings, and with siblings it is Conflicted. The item of a key without a value
// is Item{Key: key}.
func NewItem(key string, value []byte, siblings ...Item) Item {
	if value == nil {
		value = []byte{}
	}
	return Item{Key: key, Value: value, found: true, siblings: siblings, conflicted: len(siblings) > 0}
}

// Resolved gives the same item, but not Conflicted.
func (it Item) Resolved() Item {
	it.conflicted = false
	return it
}

// NewVersion makes the version of a fake's n-th write, which is After those of lower numbers.
// It means nothing to a real cluster.
func NewVersion(n uint64) Version { return Version{coord.PlainVersion(vclock.Dot{Stamp: n, Actor: 1})} }

// VersionOf makes the version that has seen what the clock has. Version.Clock is the reverse.
func VersionOf(clock vclock.Version) Version { return Version{clock} }

// Clock gives the writes that v has seen. It must not be modified.
func (v Version) Clock() vclock.Version { return v.seen }

// NewQuorumError completes e with the error that it wraps, such as ErrUnavailable, and its
// outcome. cause only adds to the text, and may be nil.
func NewQuorumError(e QuorumError, kind, cause error, o Outcome) *QuorumError {
	e.kind = kind
	e.cause = cause
	e.outcome = o
	return &e
}

// NewConflictError makes the error of an Update that gave up at the item.
func NewConflictError(it Item, o Outcome) *ConflictError { return &ConflictError{Item: it, outcome: o} }

// NewBatchError makes the error of a GetMany, if read is set, or else of an Apply, out of the
// error of each key. It is nil if all those are.
func NewBatchError(keys []string, failed []error, read bool) error {
	e := &BatchError{Of: len(keys), read: read}
	for i, err := range failed {
		if err != nil {
			e.Failed = append(e.Failed, KeyError{Index: i, Key: keys[i], Err: err})
		}
	}
	if e.Failed == nil {
		return nil
	}
	return e
}
