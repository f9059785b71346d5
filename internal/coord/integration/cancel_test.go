//go:build system || invariants

package integration_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// valueNaming returns a value that repeats key, so that any part of it tells where it belongs.
func valueNaming(key string, size int) []byte {
	return bytes.Repeat([]byte(key+";"), size/len(key)+1)[:size]
}

// checkNames returns an error unless value comes from valueNaming for key.
func checkNames(key string, value []byte) error {
	if len(value) == 0 || !bytes.Equal(value, valueNaming(key, len(value))) {
		return fmt.Errorf("%w: %s has %d bytes: %.40q", errForeign, key, len(value), value)
	}
	return nil
}

var errForeign = errors.New("a value that was not written to its key")

// A hookedContext calls a function whenever a call checks it. A test can thus deschedule or cancel the call there.
type hookedContext struct {
	context.Context
	checks  atomic.Int32
	onCheck func(n int)
}

func (c *hookedContext) Err() error {
	// Sleeping after the cancellation could stop virtual time, because the caller may then wait for a mutex.
	if c.Context.Err() == nil {
		c.onCheck(int(c.checks.Add(1)))
	}
	return c.Context.Err()
}

// TestSimCancelledReadLeavesItsBallotIntact covers a read that gives up while a write shares its ballot:
//
//  1. A strong read finds that a map has expired, and goes on to a ballot.
//  2. Another node fills the map, and a write on the reader's node joins the ballot.
//  3. The reader gives up after the prepare, and reads another map.
//  4. The write builds on what the prepare has found, which must not be in the reader's memory.
//
// It tries every placement of these events among the read's checks of its context.
func TestSimCancelledReadLeavesItsBallotIntact(t *testing.T) {
	const checks, size = 8, 8000
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		// The two maps have the same history, so that the bytes of one decode in place of the other.
		expire := func(key string) {
			require.NoError(t, db(c, 0).Map(key).Put(ctx, "notes", []byte("none"), kvstore.TTL(50*time.Millisecond)))
			time.Sleep(100 * time.Millisecond)
		}
		fill := func(key string) {
			assert.NoError(t, db(c, 1).Map(key).Put(ctx, "notes", valueNaming(key, size), kvstore.All))
		}
		expire("other")
		fill("other")

		cancelled := 0
		try := func(joinAt, cancelAt, fillAt int) {
			key := fmt.Sprintf("fill %d, join %d, cancel %d", fillAt, joinAt, cancelAt)
			expire(key)
			var writer sync.WaitGroup
			inner, cancel := context.WithCancel(ctx)
			defer cancel()
			reading := &hookedContext{Context: inner, onCheck: func(n int) {
				if n == fillAt {
					fill(key)
				}
				if n == joinAt {
					writer.Go(func() { assert.NoError(t, db(c, 0).Map(key).Put(ctx, "seen", []byte("today")), key) })
					time.Sleep(time.Microsecond) // The write joins the key's queue.
				}
				if n == cancelAt {
					cancel()
				}
			}}
			if _, err := db(c, 0).Map(key).Get(reading, "notes", kvstore.Strong); errors.Is(err, context.Canceled) {
				cancelled++
			}
			_, err := db(c, 0).Map("other").Get(ctx, "notes", kvstore.Quorum)
			require.NoError(t, err)
			writer.Wait()
			if int(reading.checks.Load()) < fillAt {
				return
			}
			got, err := db(c, 2).Map(key).Get(ctx, "notes", kvstore.All)
			require.NoError(t, err, key)
			require.NoError(t, checkNames(key, got))
		}
		for cancelAt := 1; cancelAt <= checks; cancelAt++ {
			for joinAt := 1; joinAt < cancelAt; joinAt++ {
				for fillAt := 1; fillAt <= joinAt; fillAt++ {
					try(joinAt, cancelAt, fillAt)
				}
			}
		}
		require.Positive(t, cancelled)
	})
}

// pooledSizes lie on both sides of the sizes at which values change from one kind of buffer to another.
var pooledSizes = []int{100, 512, 513, 4000, 4 << 10, 4<<10 + 1, 8000, 8000, 8000, 16 << 10, 32<<10 + 1, 63 << 10, 64 << 10, 64<<10 + 1}

// An impatientCaller makes random calls on a few keys, and gives many of them up. It overwrites each value as soon as
// it owns it.
type impatientCaller struct {
	kv     kvstore.Store
	random *rand.Rand
}

const keysOfEachType = 6

func (c *impatientCaller) upTo(d time.Duration) time.Duration {
	return time.Duration(c.random.Int64N(int64(d)))
}

// newContext returns a context that times out, or one that is descheduled at each check and cancelled at one of them.
func (c *impatientCaller) newContext() (context.Context, context.CancelFunc) {
	if c.random.IntN(4) == 0 {
		return context.WithTimeout(ctx, c.upTo(30*time.Millisecond))
	}
	inner, cancel := context.WithCancel(ctx)
	cancelAt := 2 + c.random.IntN(3)
	pause := c.upTo(40 * time.Millisecond)
	return &hookedContext{Context: inner, onCheck: func(n int) {
		if n == cancelAt {
			cancel()
		} else {
			time.Sleep(pause)
		}
	}}, cancel
}

func (c *impatientCaller) level() kvstore.Consistency {
	levels := []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.All, kvstore.Strong, kvstore.Strong, kvstore.Strong}
	return levels[c.random.IntN(len(levels))]
}

func (c *impatientCaller) size() int { return pooledSizes[c.random.IntN(len(pooledSizes))] }

// call makes one call, and checks the values that it returns.
func (c *impatientCaller) call() error {
	err := c.callImpatiently()
	if !errors.Is(err, context.Canceled) {
		return err
	}
	// Read another key at once, to reuse whatever memory the cancelled call has freed.
	got, readErr := c.kv.Map("other").Get(ctx, "large", kvstore.Quorum)
	return cmp.Or(readErr, checkNames("other", got), err)
}

func (c *impatientCaller) callImpatiently() error {
	ctx, cancel := c.newContext()
	defer cancel()
	n := c.random.IntN(keysOfEachType)
	size := c.size()
	switch c.random.IntN(6) {
	case 0:
		return c.callOnValue(ctx, fmt.Sprint("value", n), size)
	case 1:
		return c.callOnSet(ctx, fmt.Sprint("set", n))
	}
	return c.callOnMap(ctx, fmt.Sprint("map", n), size)
}

func (c *impatientCaller) callOnValue(ctx context.Context, key string, size int) error {
	value := valueNaming(key, size)
	defer clear(value)
	var it kvstore.Item
	var err error
	switch c.random.IntN(4) {
	case 0:
		_, err = c.kv.Put(ctx, key, value, c.level())
		return err
	case 1:
		it, err = c.kv.Update(ctx, key, func(old kvstore.Item) ([]byte, error) {
			if len(old.Value) == 0 {
				return value, nil
			}
			return value, checkNames(key, old.Value)
		})
	default:
		it, err = c.kv.Get(ctx, key, c.level())
	}
	if err != nil {
		return err
	}
	defer clear(it.Value)
	return checkNames(key, it.Value)
}

func (c *impatientCaller) callOnMap(ctx context.Context, key string, size int) error {
	m := c.kv.Map(key)
	value := valueNaming(key, size)
	defer clear(value)
	switch c.random.IntN(10) {
	case 0:
		return m.Put(ctx, "large", value)
	case 1, 2, 3:
		// This write outlasts the readers whose ballot it shares.
		return m.Put(context.Background(), "small", value[:20])
	}
	got, err := m.Get(ctx, "large", c.level())
	if err != nil {
		return err
	}
	defer clear(got)
	return checkNames(key, got)
}

func (c *impatientCaller) callOnSet(ctx context.Context, key string) error {
	s := c.kv.Set(key)
	switch c.random.IntN(3) {
	case 0:
		elements := elementsOf(key)
		c.random.Shuffle(len(elements), func(i, j int) { elements[i], elements[j] = elements[j], elements[i] })
		return s.Update(ctx, elements[:40], elements[40:50])
	case 1:
		found, err := s.Contains(ctx, elementsOf("set0")[0], c.level())
		if found && key != "set0" {
			return fmt.Errorf("%w: %s has an element of set0", errForeign, key)
		}
		return err
	}
	elements, err := s.Elements(ctx, c.level())
	if i := slices.IndexFunc(elements, func(e string) bool { return !strings.HasPrefix(e, key+"/") }); i >= 0 {
		return fmt.Errorf("%w: %s has %q", errForeign, key, elements[i])
	}
	return err
}

// refillMap makes a map expire and fills it again, so that its readers keep needing ballots.
func (c *impatientCaller) refillMap(key string) error {
	m := c.kv.Map(key)
	if err := m.Put(ctx, "large", valueNaming(key, 20), kvstore.TTL(time.Millisecond)); err != nil {
		return err
	}
	time.Sleep(c.upTo(60 * time.Millisecond))
	err := m.Put(ctx, "large", valueNaming(key, c.size()))
	time.Sleep(c.upTo(60 * time.Millisecond))
	return err
}

// TestSimCancelledCallsKeepValuesApart checks that no call sees or stores the bytes of another key, while the callers
// of nodes and of a client keep giving up.
func TestSimCancelledCallsKeepValuesApart(t *testing.T) {
	const calls = 300
	harmless := []error{
		context.Canceled, context.DeadlineExceeded,
		kvstore.ErrTimeout, kvstore.ErrNotFound, kvstore.ErrConflict, kvstore.ErrPartial, kvstore.ErrNotReady,
	}
	sim.RunFewSeeds(t, 10, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			c.Settle()
			require.NoError(c.T, db(c, 1).Map("other").Put(ctx, "large", valueNaming("other", 8000), kvstore.All))
			remote := c.Client(nil)
			// Most callers use one node, because only the calls of one node share ballots and buffers.
			stores := []kvstore.Store{remote, remote, db(c, 2)}
			stores = append(stores, slices.Repeat([]kvstore.Store{db(c, 0)}, 16)...)
			var succeeded, cancelled atomic.Int32
			repeat := func(times int, call func() error) {
				for range times {
					switch err := call(); {
					case err == nil:
						succeeded.Add(1)
					case errors.Is(err, context.Canceled):
						cancelled.Add(1)
					case !slices.ContainsFunc(harmless, func(e error) bool { return errors.Is(err, e) }):
						c.T.Error(err)
						return
					}
				}
			}
			var callers sync.WaitGroup
			for i, kv := range stores {
				caller := impatientCaller{kv, rand.New(rand.NewPCG(seed, uint64(i)))}
				callers.Go(func() { repeat(calls, caller.call) })
			}
			for i := range keysOfEachType {
				refiller := impatientCaller{db(c, 1), rand.New(rand.NewPCG(seed, uint64(len(stores)+i)))}
				callers.Go(func() { repeat(calls/3, func() error { return refiller.refillMap(fmt.Sprint("map", i)) }) })
			}
			callers.Wait()
			assert.Greater(c.T, int(succeeded.Load()), calls)
			assert.Greater(c.T, int(cancelled.Load()), calls/10)
		})
	})
}
