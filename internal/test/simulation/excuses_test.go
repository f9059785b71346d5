//go:build system || invariants

package simulation

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// This file has what the judges let pass because docs/guarantees.md does not promise it. Each excuse quotes its sentence.

// secondEffects gives an echo of each write that may seem to take effect twice: "Plain writes that overlap in time are
// not linearizable. [...] If an owner fails or stalls just then, [...] reads may even show the first value, then the
// second, and then the first again." That excuses no write on which a strong one that overlaps it was built.
func (s *sim) secondEffects(ops []*op) (echoes []*op) {
	for _, o := range ops {
		if !o.plain() || !o.mayAct() || !s.disturbed(o) {
			continue
		}
		races := func(other *op) bool { return other != o && other.plain() && other.mayAct() && other.overlaps(o) }
		buildsOn := func(other *op) bool {
			return other.overlaps(o) && other.acknowledged() && slices.ContainsFunc(other.effective(), func(w write) bool {
				return w.over != nil && w.over.value == o.writes[0].value
			})
		}
		if slices.ContainsFunc(ops, races) && !slices.ContainsFunc(ops, buildsOn) {
			echo := *o
			echo.echo = true
			echoes = append(echoes, &echo)
		}
	}
	return echoes
}

// mayBeDiscarded reports whether a no-op of old may have taken the place of the low write next by the end of a read: "A
// strong call may miss such a write. It then discards the write". For a call that writes nothing, that takes a floor above
// the write, and an owner out of reach. Then also "a read at a majority may act like a strong call on the key", if the key
// is written "both at a majority and at a low level".
func (s *sim) mayBeDiscarded(ops []*op, old, next, read *op) bool {
	if next.majority() {
		return false
	}
	return slices.ContainsFunc(ops, func(o *op) bool {
		between := next.start <= o.end && o.start <= read.end
		noOps := o.level == kvstore.Strong || (o.majority() && old != nil && old.majority())
		return between && noOps && !o.changes() && s.disturbed(o) && s.raisedFloor(next.start, o.end)
	})
}

// mayStayAsSibling reports whether a no-op may have kept a value that the low write next has replaced: "A strong call
// may miss such a write. It then [...] keeps a value that the write has replaced or deleted." A read or a causal delete
// at a majority "acts like a strong call" only "within a minute of a crash or a change of members".
func (s *sim) mayStayAsSibling(ops []*op, old, next, read *op) bool {
	if next.majority() {
		return false
	}
	return slices.ContainsFunc(ops, func(o *op) bool {
		between := old.start <= o.end && o.start <= read.end
		deletes := len(o.writes) > 0 && o.writes[0].value == ""
		underFloor := o.majority() && (deletes || !o.changes()) && s.raisedFloor(o.start-time.Minute, o.end)
		mayMiss := o.overlaps(next) || s.disturbed(o) || s.disturbed(next)
		return between && mayMiss && (o.level == kvstore.Strong || underFloor)
	})
}

// plain reports whether a call is a put or a delete that takes no ballot.
func (o *op) plain() bool {
	return len(o.writes) == 1 && o.writes[0].over == nil && o.level != kvstore.Strong
}

func (o *op) overlaps(p *op) bool { return o.start <= p.end && p.start <= o.end }

// disturbed reports whether a node may have been out of reach, or stalled, during a call.
func (s *sim) disturbed(o *op) bool {
	return s.loss > 0 || slices.ContainsFunc(s.harms, func(h *harm) bool {
		return (h.aftermath > 0 || h.hits == latency) && h.overlaps(o.start-h.aftermath, o.end)
	})
}

// raisedFloor reports whether an owner may have got a floor in a span of time, by a start, a recovery or a move.
func (s *sim) raisedFloor(from, to time.Duration) bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool {
		restarts := h.hits == process && h.aftermath == redial
		return (restarts || h.hits == disk || h.hits == placement) && h.overlaps(from-redial, to)
	})
}

// TestExcusesAreNarrow takes a history that is excused, and leaves out one of its conditions after the other.
func TestExcusesAreNarrow(t *testing.T) {
	k := &key{}
	call := func(from, to time.Duration, level kvstore.Consistency, writes ...write) *op {
		return &op{key: k, start: from * time.Second, end: to * time.Second, level: level, writes: writes, outcome: kvstore.Applied}
	}
	reading := func(at time.Duration, level kvstore.Consistency, value string) *op {
		o := call(at, at, level)
		o.saw = &sight{value: value}
		return o
	}
	after := func(name string) *sim {
		return &sim{harms: []*harm{{fault: named(faults, name), from: 100 * time.Second, to: 110 * time.Second}}}
	}
	passes := func(s *sim, judge func(*sim, []*op, func(*op, string)), ops ...*op) bool {
		kept := true
		judge(s, ops, func(*op, string) { kept = false })
		return kept
	}
	const quorum = kvstore.Quorum

	first, second := call(100, 110, quorum, write{value: "a"}), call(102, 103, quorum, write{value: "b"})
	twice := []*op{first, reading(101, quorum, "a"), reading(104, quorum, "b"), reading(111, quorum, "a")}
	update := call(102, 103, quorum, write{value: "b", over: &sight{value: "a"}})
	require.True(t, passes(after("pause"), inOneOrder, append(twice, second)...))
	require.False(t, passes(&sim{}, inOneOrder, append(twice, second)...), "without a fault")
	require.False(t, passes(after("pause"), inOneOrder, append(twice, update)...), "beside an Update")

	old, low := call(1, 2, quorum, write{value: "old"}), call(98, 99, kvstore.One, write{value: "new"})
	noOp, last := reading(111, quorum, "old"), reading(200, kvstore.All, "old")
	require.True(t, passes(after("crash"), acknowledgedWritesWin, old, low, noOp, last))
	require.False(t, passes(after("split"), acknowledgedWritesWin, old, low, noOp, last), "without a crash")
	require.False(t, passes(after("crash"), acknowledgedWritesWin, old, low, last), "without a read beside the crash")
	require.False(t, passes(after("crash"), acknowledgedWritesWin, old, call(98, 99, quorum, write{value: "new"}), noOp, last), "at a majority")

	replaces := write{value: "new", over: &sight{amounts: amounts{"old": 1}}, mayReplace: amounts{"old": 1}}
	last.saw = &sight{amounts: amounts{"old": 1, "new": 1}}
	strong := call(98, 99, kvstore.Strong)
	require.True(t, passes(&sim{}, onlySeenValuesGo, old, call(98, 99, kvstore.One, replaces), strong, last))
	require.False(t, passes(&sim{}, onlySeenValuesGo, old, call(98, 99, kvstore.One, replaces), last), "without a strong call")
	require.False(t, passes(&sim{}, onlySeenValuesGo, old, call(98, 99, quorum, replaces), strong, last), "at a majority")
}
