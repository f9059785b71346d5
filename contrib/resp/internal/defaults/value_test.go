//go:build system || invariants

package defaults

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/crdt"
)

// A kind is a type of value.
type kind int

const (
	absent kind = iota
	plain
	counter
	set
	record // a map
)

// Every map has the same three fields at most.
const counterField, setField, registerField = "n", "s", "r"

// A content is the observable part of a value, except for its expiry. A map uses all fields.
type content struct {
	kind     kind
	text     string // a plain value, or a map's register
	count    int64
	counts   bool // there is a count, even if that is 0
	elements letters
}

// A value is the model of what a key holds. The zero value means that the key is absent.
type value struct {
	content
	requests letters // the request IDs that the counter has applied
	expiry   window
}

// contentOf decodes the bytes of a value.
func contentOf(b []byte) content {
	state, err := crdt.Decode(b)
	if err != nil {
		return content{kind: plain, text: string(b)}
	}
	return contentOfState(state)
}

func contentOfState(state crdt.State) (c content) {
	switch state.Kind() {
	case crdt.CounterKind:
		c.kind, c.counts = counter, true
		c.count, _ = state.Count() // No count here comes near an overflow.
	case crdt.SetKind:
		c.kind, c.elements = set, lettersOf(state.Elements()...)
	case crdt.RegisterKind:
		c.text = string(slices.Concat(state.Values()...))
	case crdt.MapKind:
		c.kind = record
		for _, f := range state.Fields() {
			field, _ := state.Field(f)
			part := contentOfState(field)
			c.text, c.count, c.counts = c.text+part.text, c.count+part.count, c.counts || part.counts
			c.elements = c.elements.with(part.elements)
		}
	}
	return c
}

// number returns a counter's value, a plain value parsed as a number, or 0 for an absent key.
func (c content) number() (n int64, ok bool) {
	if c.kind != plain {
		return c.count, c.kind == counter || c.kind == absent
	}
	n, err := strconv.ParseInt(c.text, 10, 64)
	return n, err == nil
}

func (c content) isNumber() bool {
	_, ok := c.number()
	return ok && c.kind != absent
}

// empty reports whether c is a set without elements, or a map without fields.
func (c content) empty() bool { return c == content{kind: set} || c == content{kind: record} }

func (c content) String() string {
	switch c.kind {
	case absent:
		return "nothing"
	case plain:
		return c.text
	case counter:
		return fmt.Sprintf("counter(%d)", c.count)
	case set:
		return fmt.Sprintf("set(%s)", c.elements)
	}
	count := ""
	if c.counts {
		count = fmt.Sprint(c.count)
	}
	return fmt.Sprintf("map(%s,%s,%s)", count, c.elements, c.text)
}

// letters is a sorted set of one-letter names. Unlike a slice, it can be compared with ==.
type letters string

func lettersOf(names ...string) letters { return letters("").with(letters(strings.Join(names, ""))) }

func (l letters) names() []string       { return strings.Split(string(l), "") }
func (l letters) has(name letters) bool { return strings.Contains(string(l), string(name)) }
func (l letters) with(more letters) letters {
	all := []byte(l + more)
	slices.Sort(all)
	return letters(slices.Compact(all))
}

func (l letters) without(some letters) letters {
	return letters(slices.DeleteFunc([]byte(l), func(b byte) bool { return some.has(letters(rune(b))) }))
}

// A window is an interval around a time that is not known exactly, measured from the cluster's start. The zero
// window means no expiry.
type window struct{ from, to time.Duration }

// forever is the end time of a call of unknown outcome. Durations can be added to it without overflow.
const forever = time.Duration(math.MaxInt64 / 2)

// rounding is how far an expiry may be off, since nodes and protocols count in whole milliseconds.
const rounding = 2 * time.Millisecond

// around returns the window that extends the given distance on both sides of a moment.
func around(moment, by time.Duration) window { return window{moment - by, moment + by} }

func (w window) isSet() bool { return w != window{} }

// agrees reports whether two windows can stand for the same expiry.
func (w window) agrees(other window) bool {
	return w.isSet() == other.isSet() && w.from <= other.to && other.from <= w.to
}
