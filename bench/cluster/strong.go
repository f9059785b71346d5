package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// This file contains the suites for conditional writes and locks. Their callers keep state between calls, such as
// the version of their key.

const (
	// callSwap is a compare-and-set of the caller's own key, using the version of its last write.
	callSwap = "swap"
	// callCreate creates a new key on the condition that it is absent.
	callCreate = "create"
	// callIncrement atomically increments one key that all callers share.
	callIncrement = "increment"
	callStrongGet = "strong-get"
	// callLock acquires and releases an uncontended lock.
	callLock = "lock"
)

const lockTTL = 30 * time.Second

func init() {
	calling := func(call string, gets int) workload { return workload{name: call, mix: mix{Call: call, Gets: gets}} }
	suites["strong"] = suite{
		workloads: []workload{calling(callSwap, 0), calling(callCreate, 0),
			calling(callIncrement, 0), calling(callStrongGet, 100), calling(callLock, 0)},
		warm: 3 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
		pairs: []peerComparison{
			{callSwap, "kvstore", "etcd"},
			{callSwap, "kvstore", "nats"},
			{callCreate, "kvstore", "etcd"},
			{callCreate, "kvstore", "nats"},
			{callIncrement, "kvstore", "etcd"},
			{callStrongGet, "kvstore", "etcd"},
			{callLock, "kvstore", "etcd"},
		},
	}
	suites["strong-failure"] = suite{
		workloads: suites["failure"].workloads, systems: []string{"kvstore", "etcd", "nats"},
		warm: 3 * time.Second, deadline: 500 * time.Millisecond,
		measure: func(c *cluster, ctx context.Context, o options, w workload) (outcome, error) {
			w.Call = callSwap
			return c.measureFailure(ctx, o, w)
		},
	}
}

// A version is a system-specific identifier of a write. A missing key has the version nil.
type version any

var errConditionFailed = errors.New("the condition is false")

// A swapper is a store with conditional writes.
type swapper interface {
	// swap writes value if the key's version is v, and returns the new version. Otherwise it returns the current
	// version and errConditionFailed.
	swap(ctx context.Context, key string, value []byte, v version) (version, error)
}

// A strongStore supports atomic increments, linearizable reads and locks.
type strongStore interface {
	increment(ctx context.Context, key string) error
	strongGet(ctx context.Context, key string) ([]byte, error)
	// locker returns a function that acquires and releases the named lock for one caller.
	locker(name string) (func(context.Context) error, error)
}

// plusOne returns an 8-byte counter incremented by 1. A missing counter counts as 0.
func plusOne(count []byte) []byte {
	n := uint64(0)
	if len(count) == 8 {
		n = binary.BigEndian.Uint64(count)
	}
	return binary.BigEndian.AppendUint64(nil, n+1)
}

// strongCaller returns the operation that one caller repeats, as selected by l.Mix.Call.
func (l load) strongCaller(draw func() int) (func(context.Context) error, error) {
	own := fmt.Sprintf("%016x", rand.Uint64())
	buf := make([]byte, l.valueBytes)
	swapper, swaps := l.store.(swapper)
	strong, isStrong := l.store.(strongStore)
	switch call := l.Mix.Call; {
	case call == callSwap && swaps:
		var v version
		return func(ctx context.Context) error {
			return swapAndTrackVersion(ctx, swapper, own, l.value(buf, draw()), &v)
		}, nil
	case call == callCreate && swaps:
		return func(ctx context.Context) error {
			_, err := swapper.swap(ctx, fmt.Sprintf("%016x", rand.Uint64()), l.value(buf, draw()), nil)
			return err
		}, nil
	case call == callIncrement && isStrong:
		return func(ctx context.Context) error { return strong.increment(ctx, "count") }, nil
	case call == callStrongGet && isStrong:
		return func(ctx context.Context) error {
			return l.getAndCheck(ctx, strongReads{l.store, strong}, buf, draw(), quorum)
		}, nil
	case call == callLock && isStrong:
		return strong.locker(own)
	}
	return nil, fmt.Errorf("this system has no %s", l.Mix.Call)
}

// swapAndTrackVersion performs a compare-and-set against *v, and stores the key's latest version in *v for the next
// call.
func swapAndTrackVersion(ctx context.Context, s swapper, key string, value []byte, v *version) error {
	next, err := s.swap(ctx, key, value, *v)
	if err == nil || err == errConditionFailed {
		*v = next
	}
	return err
}

// strongReads is a store whose gets are linearizable.
type strongReads struct {
	store
	strong strongStore
}

func (s strongReads) get(ctx context.Context, key string, _ level) ([]byte, error) {
	return s.strong.strongGet(ctx, key)
}

// conditionalPuts wraps a store for a single caller and makes its puts conditional. The first put of a key creates
// the key, and consecutive puts of the same key compare its version.
type conditionalPuts struct {
	store
	key     string
	version version
}

func (s *conditionalPuts) put(ctx context.Context, key string, value []byte, _ level) error {
	swapper, ok := s.store.(swapper)
	if !ok {
		return errors.New("this system has no conditional writes")
	}
	if key != s.key {
		s.key = key
		s.version = nil
	}
	err := swapAndTrackVersion(ctx, swapper, key, value, &s.version)
	if err == errConditionFailed {
		// An earlier attempt took effect although its response was lost. Retry with the current version.
		err = swapAndTrackVersion(ctx, swapper, key, value, &s.version)
	}
	return err
}
