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
	// pollInterval is the delay between retries or polls.
	pollInterval = 20 * time.Millisecond
	// startTimeout is how long a node may take to become ready.
	startTimeout = 3 * time.Minute
)

// A system describes a database under test: how to start its nodes and how callers reach them.
type system struct {
	open func(nodeConfig) (node, error)
	// dial connects callers that run in a separate process. If dial is nil, the callers run inside the nodes.
	dial func(context.Context, nodeConfig) (store, error)
	// dialers is the number of client processes if dial is set. Zero means one.
	dialers int
	// nodes, if nonzero, overrides the -nodes flag.
	nodes int
	// ours is set if the nodes run the current version of kvstore.
	ours bool
	// released is set if the nodes run the executable given with -released.
	released bool
	// atLeader is set if all callers run in the leader's process.
	atLeader bool
	// alwaysSyncs is set if the system syncs every write and has no sync interval.
	alwaysSyncs bool
	// fixedLevel is set if the consistency level is configured per node, not per call.
	fixedLevel bool
	// everyLevel is set if the system also runs workloads at allReplicas and linearizable.
	everyLevel bool
}

// systems is the registry of systems by name, filled by init functions. Systems that take minutes to compile
// require the build tag "peers" or "dragonboat".
var systems = map[string]system{}

// A level is a consistency level. For quorum and one, each system uses its closest equivalent. The others need a
// system with everyLevel.
type level int

const (
	quorum level = iota
	one
	allReplicas
	linearizable
	numLevels
)

// A store is the key-value interface that every system under test implements.
type store interface {
	// put writes a key. It must not retain value.
	put(ctx context.Context, key string, value []byte, l level) error
	// get reads a key. It returns errMissing if the key does not exist.
	get(ctx context.Context, key string, l level) ([]byte, error)
}

// A node is a member of a cluster, seen from its own process.
type node interface {
	store
	// ready waits until the node can serve requests. It is called concurrently on all nodes once they are open,
	// before any other method.
	ready(context.Context) error
	isLeader() bool
	// fill stores up to fillBatch values in the quickest way.
	fill(ctx context.Context, keys []string, values [][]byte) error
}

// An externalServer is a node that only supervises a separate server program, such as Redis.
type externalServer interface {
	cpuTime(context.Context) (time.Duration, error)
}

var errMissing = errors.New("the key has no value")

// translateNotFound returns errMissing if err matches the system's notFound error, and err otherwise.
func translateNotFound(err, notFound error) error {
	if errors.Is(err, notFound) {
		return errMissing
	}
	return err
}

// callerProcesses returns the number of client-only processes.
func (s system) callerProcesses() int {
	if s.dial == nil {
		return 0
	}
	return max(s.dialers, 1)
}

func systemNames() string { return strings.Join(slices.Sorted(maps.Keys(systems)), ", ") }

// retryUntilSuccess repeats call until it succeeds or ctx is done.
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

// callWithTimeout runs call with the timeout d. Zero means no timeout.
func callWithTimeout(ctx context.Context, d time.Duration, call func(context.Context) error) error {
	if d > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d)
		defer cancel()
	}
	return call(ctx)
}
