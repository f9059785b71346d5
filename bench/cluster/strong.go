package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// This file has the suites of conditional writes and locks. Each call is made by a caller that
// remembers what it needs, such as the version of its key.

const (
	callSwap       = "swap"         // compare-and-set of the caller's own key, with the version of its last write
	callCreate     = "create"       // a key that nobody has written
	callIncrement  = "increment"    // of one key, which all callers share
	callGetAndSwap = "get-and-swap" // the same, where each attempt begins with a get
	callStrongGet  = "strong-get"
	callLock       = "lock" // and unlock, of the caller's own name
)

const lockTTL = 30 * time.Second

func init() {
	calling := func(call string, gets int) workload { return workload{name: call, mix: mix{Call: call, Gets: gets}} }
	suites["strong"] = suite{
		workloads: []workload{calling(callSwap, 0), calling(callCreate, 0), calling(callIncrement, 0), calling(callStrongGet, 100), calling(callLock, 0)},
		warm:      3 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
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

// A version is a system's own token of a write. nil is that of a key without a value.
type version any

var errConditionFailed = errors.New("the condition is false")

// A swapper is a store with conditional writes.
type swapper interface {
	// swap writes if the key has the version, and gives the new one. With errConditionFailed it gives the
	// present one.
	swap(ctx context.Context, key string, value []byte, v version) (version, error)
}

// A strongStore also has the other calls.
type strongStore interface {
	increment(ctx context.Context, key string) error
	getAndSwap(ctx context.Context, key string) error
	strongGet(ctx context.Context, key string) ([]byte, error)
	// locker gives the function by which one caller takes a lock and gives it back.
	locker(name string) (func(context.Context) error, error)
}

// plusOne increments a count of 8 bytes, or makes one of nothing.
func plusOne(count []byte) []byte {
	n := uint64(0)
	if len(count) == 8 {
		n = binary.BigEndian.Uint64(count)
	}
	return binary.BigEndian.AppendUint64(nil, n+1)
}

// strongCaller gives the operation of one caller of Mix.Call.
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
	case call == callGetAndSwap && isStrong:
		return func(ctx context.Context) error { return strong.getAndSwap(ctx, "count") }, nil
	case call == callStrongGet && isStrong:
		return func(ctx context.Context) error {
			return l.getAndCheck(ctx, strongReads{l.store, strong}, buf, draw(), quorum)
		}, nil
	case call == callLock && isStrong:
		return strong.locker(own)
	}
	return nil, fmt.Errorf("this system has no %s", l.Mix.Call)
}

// swapAndTrackVersion swaps, and keeps the version for the next time.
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

// conditionalPuts is a store for one caller, whose puts are conditional: the first of a key creates it,
// and those that follow without another key between compare the version.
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
	if err == errConditionFailed { // an attempt without an answer has taken effect
		err = swapAndTrackVersion(ctx, swapper, key, value, &s.version)
	}
	return err
}
