package main

import (
	"context"
	"os/exec"
	"slices"
	"time"
)

// A mix is what callers do.
type mix struct {
	Gets  int // of a hundred calls; the others are puts
	Level level
	Call  string // what callers do in the place of puts and gets, such as callSwap
	Zipf  bool   // keys are drawn by rank, not evenly
}

// A workload is one kind of request against one kind of cluster.
type workload struct {
	name string
	mix
	unsynced       bool                                                                // the log is synced at an interval, not for each write
	updated        bool                                                                // the keys are stored by Update
	restarted      bool                                                                // and then all nodes start again
	keys           int                                                                 // 0: as -keys says
	valueBytes     int                                                                 // 0: as -value says
	load           float64                                                             // of the suites lasting and light: the part of the peak rate; 0 is all
	fault          func(*exec.Cmd) error                                               // of the failure suite
	phases         []string                                                            // of the suite of that name
	measure        func(*cluster, context.Context, options, workload) (outcome, error) // nil: that of the suite
	reusesCluster  bool                                                                // it runs on the cluster that the workload before it leaves behind
	callersInNodes bool                                                                // its callers are in the nodes, whatever the system
	systems        []string                                                            // that run it by default, beside those of the suite
}

// sharesClusterWith tells whether next may run on the cluster that w leaves behind.
func (w workload) sharesClusterWith(next workload) bool {
	if w.keys != next.keys {
		return false
	}
	return (next.reusesCluster && w.name != "" && w.unsynced == next.unsynced) || (w.Gets == 100 && next.Gets > 0 && w.valueBytes == next.valueBytes && w.updated == next.updated)
}

var syncedPuts = workload{name: "put-quorum-synced"}

// steadyWorkloads has those side by side that share a cluster.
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

// A peerComparison is one of our systems and the peer that it is compared with on a workload.
type peerComparison struct{ workload, ours, peer string }

// A suite is a table of workloads and systems. By default it measures the cells that its pairs
// name, and its systems on every workload.
type suite struct {
	workloads                         []workload
	pairs                             []peerComparison
	systems                           []string
	warm, time, deadline, cellTimeout time.Duration // defaults of the flags
	keys                              int           // the same
	measure                           func(*cluster, context.Context, options, workload) (outcome, error)

	// sideBySide says that the clusters of all systems last for the whole run, and that a workload has all its rounds
	// before the next one begins. The cells of a ratio are then only moments apart, so they may be short.
	sideBySide bool
}

// compares tells whether the tables have a ratio for the pair. Side by side, callers in the nodes and clients run the
// same workloads, and a peer is compared only with its own kind.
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
