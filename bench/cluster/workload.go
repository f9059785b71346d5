package main

import (
	"context"
	"os/exec"
	"slices"
	"time"
)

// A mix describes the operations that callers perform.
type mix struct {
	// Gets is the percentage of calls that are gets. The rest are puts.
	Gets  int
	Level level
	// Call, if set, names an operation that replaces the puts and gets, such as callSwap.
	Call string
	// Zipf selects a Zipfian key distribution instead of a uniform one.
	Zipf bool
}

// A workload is a mix of operations together with the cluster setup that it runs against.
type workload struct {
	name string
	mix
	// unsynced makes the nodes sync the write-ahead log periodically instead of on every write.
	unsynced   bool
	valueBytes int // 0 means the -value flag
	// rate is the number of calls per second that all callers together make in the "light" suite.
	rate float64
	// fault, if set, injects a failure into a node's process.
	fault func(*exec.Cmd) error
	// phases lists the phases of a workload in the "phases" suite.
	phases []string
	// reusesCluster makes the workload run on the previous workload's cluster.
	reusesCluster bool
	// systems lists the systems that run this workload by default, in addition to the suite's systems.
	systems []string
	// without lists the systems that skip this workload, even if -systems names them.
	without []string
}

// sharesClusterWith reports whether next may reuse the cluster on which w has run.
func (w workload) sharesClusterWith(next workload) bool {
	wantsReuse := next.reusesCluster && w.name != "" && w.unsynced == next.unsynced
	readsSameData := w.Gets == 100 && next.Gets > 0 && w.valueBytes == next.valueBytes
	return wantsReuse || readsSameData
}

var syncedPuts = workload{name: "put-quorum-synced"}

// steadyWorkloads is ordered so that workloads that can share a cluster are adjacent.
var steadyWorkloads = []workload{
	syncedPuts,
	{name: "put-quorum-unsynced", unsynced: true},
	{name: "get-quorum", mix: mix{Gets: 100}},
	{name: "get-one", mix: mix{Gets: 100, Level: one}},
	{name: "mixed-95-zipf", mix: mix{Gets: 95, Zipf: true}},
	{name: "mixed-50", mix: mix{Gets: 50}},
	{name: "put-quorum-synced-1k", valueBytes: 1024},
	{name: "get-quorum-1k", mix: mix{Gets: 100}, valueBytes: 1024},
}

// A peerComparison names a workload, a kvstore system, and the other system to compare it with.
type peerComparison struct{ workload, ours, peer string }

// A suite is a set of workloads and the systems that run them. By default, it measures the combinations in pairs,
// and runs each entry of systems on every workload.
type suite struct {
	workloads []workload
	pairs     []peerComparison
	systems   []string
	// These durations are the suite's defaults for -warm, -time, -deadline and -patience.
	warm, time, deadline, cellTimeout time.Duration
	keys                              int // default for -keys
	measure                           func(*cluster, context.Context, options, workload) (outcome, error)

	// memoryBytes is the memory budget of each kvstore node. Zero means its default.
	memoryBytes int64

	// sideBySide keeps the clusters of all systems running for the whole benchmark, and runs all rounds of a
	// workload before the next workload. Measurements that are compared are then only moments apart, so they can be
	// short.
	sideBySide bool

	// inHandlers makes HTTP handlers call the store, for requests that the callers send from a process of their own.
	inHandlers bool
}

// compares reports whether the tables should show a ratio for p. A side-by-side suite runs embedded and
// client-server systems on the same workloads, but compares only systems of the same kind.
func (s suite) compares(p peerComparison) bool {
	isPaired := slices.ContainsFunc(s.pairs, func(q peerComparison) bool { return q.peer == p.peer })
	return !s.sideBySide || !isPaired || slices.Contains(s.pairs, p)
}

var suites = map[string]suite{
	"embedded": {
		workloads: steadyWorkloads, warm: 10 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
		pairs: []peerComparison{
			{"put-quorum-synced", "kvstore", "dragonboat"},
			{"put-quorum-synced", "kvstore", "nats"},
			{"put-quorum-synced", "kvstore", "etcd"},
			{"put-quorum-synced", "kvstore", "raft"},
			{"put-quorum-unsynced", "kvstore", "nats"},
			{"get-quorum", "kvstore", "dragonboat"},
			{"get-quorum", "kvstore", "raft"},
			{"get-quorum", "kvstore", "etcd"},
			{"get-one", "kvstore", "etcd"},
			{"mixed-95-zipf", "kvstore", "etcd"},
			{"mixed-50", "kvstore", "dragonboat"},
			{"mixed-50", "kvstore", "nats"},
			{"put-quorum-synced-1k", "kvstore", "etcd"},
			{"get-quorum-1k", "kvstore", "etcd"},
		},
	},
	"client": {
		workloads: steadyWorkloads[:4], warm: 10 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
		pairs: []peerComparison{
			{"put-quorum-synced", "client", "redis"},
			{"put-quorum-synced", "client", "valkey"},
			{"put-quorum-unsynced", "client", "redis"},
			{"get-quorum", "client", "etcd-grpc"},
			{"get-quorum", "client-1", "etcd-grpc"},
			{"get-quorum", "client-4", "etcd-grpc"},
			{"get-quorum", "client-8", "etcd-grpc"},
			{"get-quorum", "http", "etcd-grpc"},
			{"get-one", "client", "redis"},
			{"get-one", "client", "valkey"},
			{"get-one", "resp", "redis"},
		},
	},
	"failure": {
		workloads: []workload{{name: "kill", fault: func(cmd *exec.Cmd) error { return cmd.Cancel() }}, {name: "freeze", fault: freeze}},
		systems:   []string{"kvstore", "etcd", "nats", "raft", "redis-nowait"},
		warm:      3 * time.Second, deadline: 500 * time.Millisecond, measure: (*cluster).measureFailure,
	},
}
