//go:build (system || invariants) && unix

package integration_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"example.com/kvstore"
)

// This file records the history of calls on one key across real processes, and checks it for linearizability with
// Porcupine. The model covers values, deadlines and outcomes, but not versions or ballots.

// A cell is the state of a key. No value is written twice, and an empty value means that the key is absent.
type cell struct {
	value string
	// days is the TTL in days, which identifies the call that set it. It is 0 for no TTL and brief for briefTTL.
	days int
}

// A value with the brief TTL may expire at any moment, but must then stay expired.
const brief, briefTTL, day = -1, 30 * time.Millisecond, 24 * time.Hour

func cellOf(it kvstore.Item) cell {
	if !it.Found() {
		return cell{}
	}
	c := cell{value: string(it.Value)}
	if !it.Expires.IsZero() {
		c.days = cmp.Or(int(time.Until(it.Expires).Round(day)/day), brief)
	}
	return c
}

// An effect returns the cell after a call, and reports whether the call's result is consistent with the given cell.
type effect func(cell) (cell, bool)

func sees(seen cell) effect { return func(c cell) (cell, bool) { return c, c == seen } }
func sets(next cell) effect { return func(cell) (cell, bool) { return next, true } }

// An event is a call that took effect once between start and end.
type event struct {
	text       string
	effect     effect
	start, end time.Duration
	// optional is set if the call may have had no effect.
	optional bool
}

const never = time.Duration(math.MaxInt64)

var register = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{cell{}} },
	Step: func(state, input, _ any) (next []any) {
		e, before := input.(event), []cell{state.(cell)}
		if e.optional {
			next = append(next, state)
		}
		if before[0].days == brief {
			before = append(before, cell{})
		}
		for _, c := range before {
			if after, ok := e.effect(c); ok {
				next = append(next, after)
			}
		}
		return next
	},
}).ToModel()

// A history records the calls on one key.
type history struct {
	key   string
	clock func() time.Duration

	mu     sync.Mutex
	events []event
	writes int
	seen   []kvstore.Item // what calls have found or written
}

func (h *history) linearizable() bool {
	var operations []porcupine.Operation
	for _, e := range h.events {
		operations = append(operations, porcupine.Operation{Input: e, Call: int64(e.start), Return: int64(e.end)})
	}
	return porcupine.CheckOperations(register, operations)
}

func (h *history) String() string {
	lines := []string{"the history of " + h.key}
	for _, e := range slices.SortedStableFunc(slices.Values(h.events), func(a, b event) int { return cmp.Compare(a.start, b.start) }) {
		end := "?"
		if e.end != never {
			end = e.end.String()
		}
		lines = append(lines, fmt.Sprintf("%14v %14v %s", e.start, end, e.text))
	}
	return strings.Join(lines, "\n")
}

// A call is an operation in progress that will be recorded in a history.
type call struct {
	*history
	ctx   context.Context
	kv    store
	who   string
	start time.Duration
	next  cell // the state that the call writes
	ttl   kvstore.PutOption
}

// call makes and records one call of a random kind.
func (h *history) call(ctx context.Context, kv store, who string, draw *rand.Rand) {
	c := call{history: h, ctx: ctx, kv: kv, who: who, start: h.clock()}
	kind := draw.IntN(20)
	h.mu.Lock()
	h.writes++
	c.next = cell{value: fmt.Sprint("v", h.writes)}
	days, known := h.writes, kvstore.Item{}
	if n := len(h.seen); n > 0 {
		known = h.seen[max(n-1-draw.IntN(3)/2, 0)]
	}
	h.mu.Unlock()
	if draw.IntN(6) == 0 {
		c.next.days, c.ttl = brief, kvstore.TTL(briefTTL)
	}
	switch {
	case kind < 3:
		c.write(kind == 0, kvstore.Quorum)
	case kind < 7:
		c.get([]kvstore.Consistency{kvstore.Strong, kvstore.Quorum}[draw.IntN(2)])
	case kind < 8:
		c.write(draw.IntN(2) == 0, kvstore.Strong)
	case kind < 10, kind < 14 && !known.Found():
		c.writeIf(false, kvstore.IfAbsent, "")
	case kind < 14:
		c.writeIf(kind < 12, kvstore.IfUnchanged(known.Version), string(known.Value))
	case kind < 16:
		c.touch(days)
	default:
		c.update(kind == 16)
	}
}

// file records an event that ends now. If the outcome is unknown, the event never ends.
func (c *call) file(e event, err error) {
	e.start, e.end, e.text = c.start, c.clock(), c.who+": "+e.text
	switch kvstore.OutcomeOf(err) {
	case kvstore.NotApplied:
		e.text, e.effect = e.text+", not applied", func(c cell) (cell, bool) { return c, true }
	case kvstore.Unknown:
		e.text, e.optional, e.end = fmt.Sprintf("%s, unknown at %v", e.text, e.end), true, never
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, e)
}

func (c *call) learn(it kvstore.Item) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen = append(c.seen, it)
}

// get reads the key. An expiry seen at Quorum is not recorded, because each node decides expiry for itself at that
// level.
func (c *call) get(level kvstore.Consistency) {
	it, err := c.kv.Get(c.ctx, c.key, level)
	if err == nil || errors.Is(err, kvstore.ErrNotFound) && (level == kvstore.Strong || it.Expires.IsZero()) {
		c.file(event{text: fmt.Sprint("get at ", level, " ", cellOf(it)), effect: sees(cellOf(it))}, nil)
		c.learn(it)
	}
}

// send puts c.next, or deletes the key.
func (c *call) send(deletes bool, option kvstore.WriteOption) error {
	if deletes {
		c.next = cell{}
		return c.kv.Delete(c.ctx, c.key, option)
	}
	v, err := c.kv.Put(c.ctx, c.key, []byte(c.next.value), option, c.ttl)
	if it := kvstore.NewItem(c.key, []byte(c.next.value)); err == nil {
		it.Version = v
		c.learn(it)
	}
	return err
}

func (c *call) write(deletes bool, level kvstore.Consistency) {
	err := c.send(deletes, level)
	c.file(event{text: fmt.Sprint("write at ", level, " ", c.next), effect: sets(c.next)}, err)
}

// writeIf makes a conditional write. The condition should hold if the key's value equals want.
func (c *call) writeIf(deletes bool, condition kvstore.WriteOption, want string) {
	err := c.send(deletes, condition)
	text := fmt.Sprintf("write %v if %q", c.next, want)
	var conflict *kvstore.ConflictError
	if errors.As(err, &conflict) && kvstore.OutcomeOf(err) == kvstore.NotApplied {
		found := cellOf(conflict.Item)
		c.file(event{text: fmt.Sprint(text, ": refused by ", found), effect: func(held cell) (cell, bool) { return held, held == found && held.value != want }}, nil)
		c.learn(conflict.Item)
		return
	}
	c.file(event{text: text, effect: func(held cell) (cell, bool) { return c.next, held.value == want }}, err)
}

func (c *call) touch(days int) {
	err := c.kv.Touch(c.ctx, c.key, time.Duration(days)*day)
	renew := event{text: fmt.Sprint("touch ", days), effect: func(held cell) (cell, bool) { return cell{held.value, days}, held.value != "" }}
	if errors.Is(err, kvstore.ErrNotFound) {
		c.file(event{text: renew.text + ": not found", effect: sees(cell{})}, nil)
		return
	}
	c.file(renew, err)
}

var errSeen = errors.New("the function writes nothing")

// update calls Update with KeepTTL. Its callback declines to write if the current value ends in "0".
func (c *call) update(deletes bool) {
	var runs []event
	_, err := c.kv.Update(c.ctx, c.key, func(it kvstore.Item) (value []byte, err error) {
		seen, next := cellOf(it), cell{}
		switch {
		case strings.HasSuffix(seen.value, "0"):
			next, err = seen, errSeen
		case deletes:
			err = kvstore.DeleteKey
		default:
			next = cell{fmt.Sprint(c.next.value, ".", len(runs)+1), seen.days}
		}
		runs = append(runs, event{text: fmt.Sprint("update ", seen, " to ", next), effect: func(held cell) (cell, bool) { return next, held == seen }})
		return []byte(next.value), err
	}, kvstore.KeepTTL)
	for i, e := range runs {
		switch last := i == len(runs)-1; {
		case last && errors.Is(err, errSeen):
			c.file(e, nil)
		case last, kvstore.OutcomeOf(err) == kvstore.Unknown:
			c.file(e, err)
		}
	}
}

// A crowd generates histories one key at a time, with several concurrent callers per key.
type crowd struct {
	seed  uint64
	clock func() time.Duration
	// pick returns a node or client to call, and its name.
	pick func(*rand.Rand) (store, string)
	// pace is the approximate duration of a call. It scales the callers' pauses and timeouts.
	pace time.Duration

	visits    uint64
	histories []*history
}

const callersOfKey, callsOfCaller = 4, 4

// visit runs concurrent callers on the n-th key, and creates or extends that key's history.
func (w *crowd) visit(n int) {
	if n == len(w.histories) {
		w.histories = append(w.histories, &history{key: fmt.Sprint("key", w.seed, "-", n), clock: w.clock})
	}
	w.visits++
	together(callersOfKey, func(caller int) {
		draw := rand.New(rand.NewPCG(w.seed, w.visits*callersOfKey+uint64(caller)))
		upTo := func(d time.Duration) time.Duration { return time.Duration(1 + draw.Int64N(int64(d))) }
		for range callsOfCaller {
			time.Sleep(upTo(4 * w.pace))
			patience := 100*w.pace + upTo(w.pace)
			if draw.IntN(12) == 0 {
				patience = upTo(2 * w.pace)
			}
			ctx, cancel := context.WithTimeout(ctx, patience)
			kv, who := w.pick(draw)
			w.histories[n].call(ctx, kv, who, draw)
			cancel()
		}
	})
}

// A tally counts histories and their events.
type tally struct {
	histories, answered, unknown int
	illegal                      []*history
}

func (t *tally) add(histories []*history) {
	for _, h := range histories {
		t.histories++
		if !h.linearizable() {
			t.illegal = append(t.illegal, h)
		}
		for _, e := range h.events {
			switch {
			case strings.HasSuffix(e.text, "not applied"):
			case e.end == never:
				t.unknown++
			default:
				t.answered++
			}
		}
	}
}

func (t *tally) String() string {
	return fmt.Sprintf("%d histories with %d answers and %d unknown outcomes: %d illegal",
		t.histories, t.answered, t.unknown, len(t.illegal))
}
