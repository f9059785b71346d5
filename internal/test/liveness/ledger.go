//go:build system || invariants

package liveness

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"example.com/kvstore"
)

// valueBytes is the size of each value.
const valueBytes = 2000

// absent stands for the value of a key that has none.
const absent = ""

// A Ledger records what each key may hold. It lends a key to one call at a time, so that calls never conflict, and
// each read has only one right answer.
type Ledger struct {
	mu   sync.Mutex
	rand *rand.Rand
	// allowed lists the values that each key may hold. A write that fails adds its value, since it may take effect.
	allowed map[string][]string
	// idle lists the keys that have a known value and are not lent, with the most recently used last.
	idle []string
	// checks verify the acknowledged changes of counters, sets and maps.
	checks  []check
	lastKey int
}

// A check returns an error unless an acknowledged change can be read.
type check func(context.Context, kvstore.Store) error

// errWrongAnswer marks a failure that no rule tolerates.
var errWrongAnswer = errors.New("wrong answer")

func newLedger(seed uint64) *Ledger {
	return &Ledger{rand: rand.New(rand.NewPCG(seed, 0)), allowed: map[string][]string{}}
}

// NewKey returns a key that has never been used.
func (l *Ledger) NewKey() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastKey++
	return fmt.Sprint("k", l.lastKey)
}

// newValue returns a unique value that does not compress.
func (l *Ledger) newValue() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	value := make([]byte, valueBytes)
	for i := range value {
		value[i] = byte(l.rand.Uint32())
	}
	return string(value)
}

// borrow lends a key that has a value. Half of the keys were used recently, so that a sick node is likely to have
// missed their writes. The others are likely to be on disk.
func (l *Ledger) borrow() (key, value string) {
	const recentKeys = 20
	l.mu.Lock()
	defer l.mu.Unlock()
	among := len(l.idle)
	if l.rand.IntN(2) == 0 {
		among = min(among, recentKeys)
	}
	i := len(l.idle) - 1 - l.rand.IntN(among)
	key = l.idle[i]
	l.idle = slices.Delete(l.idle, i, i+1)
	return key, l.allowed[key][0]
}

// record notes the result of a write of value, and takes the key back. After a failure the key is not lent again,
// unless nothing was applied.
func (l *Ledger) record(key, value string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.allowed[key] == nil {
		l.allowed[key] = []string{absent}
	}
	switch {
	case err == nil:
		l.allowed[key] = []string{value}
	case kvstore.OutcomeOf(err) != kvstore.NotApplied:
		l.allowed[key] = append(l.allowed[key], value)
	}
	if values := l.allowed[key]; len(values) == 1 && values[0] != absent {
		l.idle = append(l.idle, key)
	}
}

// Create lets put store a new key.
func (l *Ledger) Create(put func(key string, value []byte) error) error {
	key := l.NewKey()
	value := l.newValue()
	err := put(key, []byte(value))
	l.record(key, value, err)
	return err
}

// Replace lets put overwrite a key that has a value.
func (l *Ledger) Replace(put func(key string, value []byte) error) error {
	key, _ := l.borrow()
	value := l.newValue()
	err := put(key, []byte(value))
	l.record(key, value, err)
	return err
}

// Delete lets remove delete a key that has a value.
func (l *Ledger) Delete(remove func(key string) error) error {
	key, _ := l.borrow()
	err := remove(key)
	l.record(key, absent, err)
	return err
}

// Use lends a key to a call that leaves its value unchanged.
func (l *Ledger) Use(call func(key, value string) error) error {
	key, value := l.borrow()
	defer l.record(key, value, nil)
	return call(key, value)
}

// Read lets get read a key that has a value, and verifies the answer.
func (l *Ledger) Read(get func(key string) ([]byte, error)) error {
	return l.Use(func(key, want string) error {
		got, err := get(key)
		if errors.Is(err, kvstore.ErrNotFound) || (err == nil && string(got) != want) {
			return fmt.Errorf("%w for key %s", errWrongAnswer, key)
		}
		return err
	})
}

// Count lets increment add 1 to a new counter.
func (l *Ledger) Count(increment func(key string) error) error {
	key := l.NewKey()
	return l.expect(increment(key), func(ctx context.Context, s kvstore.Store) error {
		n, err := s.Counter(key).Value(ctx)
		return wrongUnless(n == 1, key, err)
	})
}

// Add lets add insert an element into a new set.
func (l *Ledger) Add(add func(key, element string) error) error {
	const element = "e"
	key := l.NewKey()
	return l.expect(add(key, element), func(ctx context.Context, s kvstore.Store) error {
		found, err := s.Set(key).Contains(ctx, element)
		return wrongUnless(found, key, err)
	})
}

// PutField lets put store a field in a new map.
func (l *Ledger) PutField(put func(key, field, value string) error) error {
	const field, value = "f", "v"
	key := l.NewKey()
	return l.expect(put(key, field, value), func(ctx context.Context, s kvstore.Store) error {
		got, err := s.Map(key).Get(ctx, field)
		return wrongUnless(string(got) == value, key, err)
	})
}

// expect adds a check if the change whose error is given has succeeded. It returns that error.
func (l *Ledger) expect(err error, c check) error {
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checks = append(l.checks, c)
	}
	return err
}

func wrongUnless(isRight bool, key string, err error) error {
	if err == nil && !isRight {
		return fmt.Errorf("%w for key %s", errWrongAnswer, key)
	}
	return err
}

// verify reads every key. No call may be running.
func (l *Ledger) verify(ctx context.Context, s kvstore.Store) error {
	const keysPerRead = 50
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(l.allowed)), keysPerRead) {
		items, err := s.GetMany(ctx, keys)
		if err != nil {
			return err
		}
		var wrong []string
		for _, it := range items {
			if !slices.Contains(l.allowed[it.Key], string(it.Value)) {
				wrong = append(wrong, it.Key)
			}
		}
		if wrong != nil {
			return fmt.Errorf("%w for the keys %s", errWrongAnswer, strings.Join(wrong, ", "))
		}
	}
	for _, c := range l.checks {
		if err := c(ctx, s); err != nil {
			return err
		}
	}
	return nil
}
