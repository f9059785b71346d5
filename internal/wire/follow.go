package wire

import (
	"slices"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/vclock"
)

// This file has the messages of a client's watches. All at one node share a subscription, with one
// Listen pending, so an idle watch costs no calls.

// MaxSteps bounds the steps of one Subscribe.
const MaxSteps = 1024

// UsualStates is about how many states of small keys fill a reply. Room for so many is made at once.
const UsualStates = 5000

// A Step is what a client wants for one of its watches: to begin it, to end it, or else its next
// news. A node sends news once for each beginning, and each wish for the next.
//
//	watch | flags 1 | level 1 and key, if it begins
type Step struct {
	Watch      uint64
	Begin, End bool
	Filter
	Level     coord.Level
	Heartbeat bool
}

// News are those of one watch, as in watch.News.
//
//	watch | flags 1 | as of, zigzag | error | count | (hash | deadline | item)*
type News struct {
	Watch uint64
	// More says that the next news go on with the states. Only the last of them has a proof.
	Whole, More, CaughtUp, Stale bool
	// AsOf counts from the arrival of the Listen, and is mostly negative.
	AsOf time.Duration
	// Err is the cause if the watch is Stale, and else has ended it.
	Err    error
	States []State
}

// A State is one of a key, as in watch.State.
type State struct {
	Hash     uint64
	Deadline int64
	Item     Item
}

// AppendSteps appends the value of a Subscribe. first says that it begins the subscription.
func AppendSteps(b []byte, first bool, steps []Step) []byte {
	b = appendNumber(appendFlags(b, first), len(steps))
	for _, s := range steps {
		b = appendFlags(appendNumber(b, s.Watch), s.Begin, s.End, s.Prefix, s.Heartbeat)
		if s.Begin {
			b = appendBytes(append(b, byte(s.Level)), s.Key)
		}
	}
	return b
}

// DecodeSteps is the reverse of AppendSteps.
func DecodeSteps(b []byte) (first bool, steps []Step, err error) {
	r := decoder{b: b}
	r.readFlags(&first)
	for n := r.readCount(MaxSteps); n > 0 && r.err == nil; n-- {
		s := Step{Watch: r.readNumber()}
		r.readFlags(&s.Begin, &s.End, &s.Prefix, &s.Heartbeat)
		if s.Begin {
			s.Level, s.Key = coord.Level(r.readByte()), r.readString()
		}
		steps = append(steps, s)
	}
	return first, steps, r.err
}

// Append appends the encoding of n, with its error in the words of a reader. The body of the reply
// to a Listen is any number of these.
func (n *News) Append(b []byte, to wording.Reader) []byte {
	b = appendFlags(appendNumber(b, n.Watch), n.Whole, n.More, n.CaughtUp, n.Stale)
	b = appendNumber(appendError(appendNumber(b, n.AsOf<<1^n.AsOf>>63), n.Err, to), len(n.States))
	for i := range n.States {
		s := &n.States[i]
		b = s.Item.append(appendNumber(appendNumber(b, s.Hash), s.Deadline))
	}
	return b
}

// DecodeNews reads the body of the reply to a Listen.
func DecodeNews(b []byte) (all []News, err error) {
	r := decoder{b: b}
	for len(r.b) > 0 {
		n := News{Watch: r.readNumber()}
		r.readFlags(&n.Whole, &n.More, &n.CaughtUp, &n.Stale)
		zigzag := r.readNumber()
		n.AsOf, n.Err = time.Duration(zigzag>>1)^-time.Duration(zigzag&1), r.readError()
		count := r.readCount(len(r.b))
		n.States = slices.Grow(n.States, min(count, UsualStates))
		for ; count > 0 && r.err == nil; count-- {
			n.States = append(n.States, State{r.readNumber(), int64(r.readNumber()), Item{}})
			r.readItem(&n.States[len(n.States)-1].Item, vclock.MaxSiblings)
		}
		all = append(all, n)
	}
	return all, r.err
}
