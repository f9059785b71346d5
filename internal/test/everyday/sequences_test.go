//go:build system || invariants

package everyday

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

const (
	// Sequences are short and have their own keys, so that a difference affects few later calls.
	sequencesPerSeed = 10
	callsPerSequence = 16
	// Each call begins on a tick, and each value expires between two. So no answer depends on a call's latency.
	tick = 400 * ms
)

// An exchange is one call of a sequence, with its answer and the state in which it left its key.
type exchange struct {
	Call   string
	Answer string
	State  string
}

// runSequences makes the calls that seed draws, on a cluster whose timing clusterSeed decides.
func runSequences(t *testing.T, seed, clusterSeed uint64) (sequences [][]exchange) {
	random := rand.New(rand.NewPCG(seed, 2))
	options := &kvtest.Options{Nodes: oneOf(random, 1, 3, 3), MaxDelay: ms / 2, Stall: time.Minute}
	kvtest.Run(t, clusterSeed, options, func(c *kvtest.Cluster) {
		c.Settle()
		stores := []kvstore.Store{c.Client(nil), c.Node(0).DB(), c.Node(options.Nodes - 1).DB()}
		time.Sleep(5 * time.Second) // The members must have learnt each other's capabilities.
		for i := range sequencesPerSeed {
			s := &step{ctx: c.T.Context(), db: oneOf(random, stores...), start: time.Now()}
			s.place(fmt.Sprint(i), random.IntN(2) == 0)
			sequences = append(sequences, runSequence(s, random))
		}
	})
	return sequences
}

// runSequence draws most calls from one theme, since most calls fail on a value of another type.
func runSequence(s *step, random *rand.Rand) (sequence []exchange) {
	theme := oneOf(random, themes...)
	for i := range callsPerSequence {
		next := oneOf(random, theme...)
		if random.IntN(5) == 0 {
			next = oneOf(random, slices.Concat(themes...)...)
		}
		// A call has its own source, so that its answer cannot change what later calls draw.
		s.random = rand.New(rand.NewPCG(random.Uint64(), 0))
		s.arguments = nil
		result, err := next.run(s)
		time.Sleep(tick / 20) // A write at One must have reached all owners.
		sequence = append(sequence, exchange{
			Call:   fmt.Sprintf("%s(%s)", next, strings.Join(s.arguments, ", ")),
			Answer: describeAnswer(result, err),
			State:  s.describeState(),
		})
		time.Sleep(time.Until(s.start.Add(time.Duration(i+1) * tick)))
	}
	return sequence
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// A step has what a call needs to draw its arguments and to describe its answer.
type step struct {
	ctx    context.Context
	db     kvstore.Store
	random *rand.Rand
	start  time.Time // of the sequence
	// defaultLevel leaves the levels to the scenario, whose description names them.
	defaultLevel bool

	key       string
	neighbour string             // for calls of several keys
	group     kvstore.Group      // empty of keys unless they are grouped
	selector  kvstore.ScanOption // selects both keys
	versions  [2]kvstore.Version // of the key after the last two calls
	arguments []string
}

// place chooses the keys that the calls use.
func (s *step) place(name string, grouped bool) {
	prefix := "keys/" + name + "/"
	key := prefixed(prefix)
	s.group = kvstore.Group(prefix)
	s.selector = kvstore.Prefix(prefix)
	if grouped {
		key = s.group.Key
		s.selector = s.group
	}
	s.key = key("a")
	s.neighbour = key("b")
}

var errDeclined = errors.New("the function declined")

// answerOfError names an error that is an answer rather than a failure. Releases may reword their messages.
func answerOfError(err error) (name string, ok bool) {
	for _, known := range []struct {
		name string
		err  error
	}{
		{"ErrNotFound", kvstore.ErrNotFound},
		{"ErrHeld", lock.ErrHeld},
		{"ErrConflict", kvstore.ErrConflict},
		{"ErrWrongType", kvstore.ErrWrongType},
		{"ErrOverflow", kvstore.ErrOverflow},
		{"ErrInvalid", kvstore.ErrInvalid},
		{"declined", errDeclined},
	} {
		if errors.Is(err, known.err) {
			return known.name, true
		}
	}
	return "another error", false
}

func describeAnswer(result any, err error) string {
	switch {
	case err != nil:
		name, _ := answerOfError(err)
		return name
	case result == nil:
		return "ok"
	}
	return fmt.Sprint(result)
}

// describeState reads the key, including the contents of a counter, set or map.
func (s *step) describeState() string {
	it, err := s.db.Get(s.ctx, s.key)
	s.versions = [2]kvstore.Version{it.Version, s.versions[0]}
	if err != nil || !crdt.Encoded(it.Value) {
		return describeAnswer(s.describeItem(it), ignore(kvstore.ErrNotFound, err))
	}
	return s.describeContents() + s.describeExpiry(it)
}

func (s *step) describeContents() string {
	if count, err := s.db.Counter(s.key).Value(s.ctx); err == nil {
		return fmt.Sprint("counter ", count)
	}
	if elements, err := s.db.Set(s.key).Elements(s.ctx); err == nil {
		if len(elements) == 0 {
			return "empty set"
		}
		return fmt.Sprint("set ", elements)
	}
	m := s.db.Map(s.key)
	counters, countersErr := m.Counters(s.ctx)
	registers, registersErr := m.Registers(s.ctx)
	sets, setsErr := m.Sets(s.ctx)
	contents := fmt.Sprintf("map %v %s %v", counters, registers, sets)
	if len(counters)+len(registers)+len(sets) == 0 {
		contents = "empty map"
	}
	return describeAnswer(contents, errors.Join(countersErr, registersErr, setsErr))
}

// describeItem leaves out what contains timestamps: the version, and the bytes of a counter, set or map.
func (s *step) describeItem(it kvstore.Item) string {
	switch {
	case !it.Found():
		return "absent"
	case crdt.Encoded(it.Value):
		return "mergeable" + s.describeExpiry(it)
	case len(it.Value) > 20:
		return fmt.Sprintf("%d bytes%s", len(it.Value), s.describeExpiry(it))
	}
	return fmt.Sprintf("%q%s", it.Value, s.describeExpiry(it))
}

func (s *step) describeExpiry(it kvstore.Item) string {
	if it.Expires.IsZero() {
		return ""
	}
	return fmt.Sprintf(" until tick %d", it.Expires.Sub(s.start)/tick)
}
