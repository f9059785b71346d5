package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	pollInterval = 20 * time.Millisecond // between attempts
	startTimeout = 3 * time.Minute       // until a node is ready
)

// A system is a kind of cluster and the way in which callers reach it.
type system struct {
	open func(nodeConfig) (node, error)
	// dial connects callers that have a process of their own. Without it they are in the nodes.
	dial        func(context.Context, nodeConfig) (store, error)
	dialers     int  // processes that dial; 0: one
	nodes       int  // 0: as -nodes says
	ours        bool // the nodes are kvstore's
	released    bool // the nodes are run by the program of -released
	atLeader    bool // all callers are in the leader's process
	alwaysSyncs bool // it has no sync interval
	fixedLevel  bool // the level is an option of the node, not of a call
}

// systems gets its entries from the file of each system. Those that take minutes to compile
// are behind the build tags "peers" and "dragonboat".
var systems = map[string]system{}

// A level is how many copies take part in a call. Each system gives the nearest that it has.
type level bool

const quorum, one level = false, true

// A store is what callers call.
type store interface {
	// put may not keep value.
	put(ctx context.Context, key string, value []byte, l level) error
	// get gives errMissing for a key without a value.
	get(ctx context.Context, key string, l level) ([]byte, error)
}

// A node is a member of a cluster, seen from its own process.
type node interface {
	store
	// ready is called on all nodes at once when all are open, and before any other method.
	ready(context.Context) error
	isLeader() bool
	// fill stores up to fillBatch values in the quickest way.
	fill(ctx context.Context, keys []string, values [][]byte) error
}

// A externalServer is a node that only looks after a server, which is another program.
type externalServer interface {
	cpuTime(context.Context) (time.Duration, error)
}

var errMissing = errors.New("the key has no value")

// translateNotFound replaces a system's own error for a key without a value.
func translateNotFound(err, notFound error) error {
	if errors.Is(err, notFound) {
		return errMissing
	}
	return err
}

// callerProcesses is how many processes have only callers.
func (s system) callerProcesses() int {
	if s.dial == nil {
		return 0
	}
	return max(s.dialers, 1)
}

func systemNames() string { return strings.Join(slices.Sorted(maps.Keys(systems)), ", ") }

// retryUntilSuccess repeats a call, with so much time for each attempt, until it succeeds or ctx ends.
func retryUntilSuccess(ctx context.Context, attemptTimeout time.Duration, call func(context.Context) error) error {
	for ; ; time.Sleep(pollInterval) {
		err := callWithTimeout(ctx, attemptTimeout, call)
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("gave up: %w", err)
		}
	}
}

// await returns when done reports true, or ctx ends.
func await(ctx context.Context, done func() bool) error {
	for ctx.Err() == nil && !done() {
		time.Sleep(pollInterval)
	}
	return ctx.Err()
}

// callWithTimeout gives a call a deadline, unless d is 0.
func callWithTimeout(ctx context.Context, d time.Duration, call func(context.Context) error) error {
	if d > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d)
		defer cancel()
	}
	return call(ctx)
}
