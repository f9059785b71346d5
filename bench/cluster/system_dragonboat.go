//go:build dragonboat

package main

import (
	"context"
	"encoding/gob"
	"io"
	"slices"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"
)

func init() {
	systems["dragonboat"] = system{open: openDragonboat, atLeader: true, alwaysSyncs: true}
	systems["dragonboat-spread"] = system{open: openDragonboat, alwaysSyncs: true}
}

// dragonboatShard is the only Raft group.
const dragonboatShard = 1

// A dragonboatNode is an in-memory map replicated by Dragonboat. It never takes snapshots, which favours
// Dragonboat. Dragonboat rejects calls without a deadline.
type dragonboatNode struct {
	host    *dragonboat.NodeHost
	session *client.Session
	replica uint64
}

func openDragonboat(c nodeConfig) (node, error) {
	for _, name := range []string{"config", "dragonboat", "logdb", "raft", "raftpb", "registry", "rsm", "settings", "tan", "transport"} {
		logger.GetLogger(name).SetLevel(logger.CRITICAL)
	}
	hostOptions := config.NodeHostConfig{NodeHostDir: c.Dir, RaftAddress: c.Listen,
		RTTMillisecond: 50, Expert: config.ExpertConfig{LogDBFactory: tan.Factory}}
	options := config.Config{ShardID: dragonboatShard, ReplicaID: uint64(c.index() + 1),
		ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}
	if c.SideBySide {
		hostOptions.RTTMillisecond = 100
		options.ElectionRTT = 20
		options.CheckQuorum = false
		// One Raft group needs only one worker of each kind. Additional workers would use CPU while other systems
		// are measured.
		hostOptions.Expert.Engine = config.EngineConfig{ExecShards: 1, CommitShards: 1, ApplyShards: 1, SnapshotShards: 1, CloseShards: 1}
	}
	host, err := dragonboat.NewNodeHost(hostOptions)
	if err != nil {
		return nil, err
	}
	members := map[uint64]dragonboat.Target{}
	for i, addr := range c.Seeds {
		members[uint64(i+1)] = addr
	}
	n := &dragonboatNode{host, host.GetNoOPSession(dragonboatShard), options.ReplicaID}
	newState := func(_, _ uint64) statemachine.IStateMachine {
		return &dragonboatState{map[string][]byte{}, map[string]uint64{}, map[string]map[string][]byte{}}
	}
	return n, host.StartReplica(members, false, newState, options)
}

func (n *dragonboatNode) ready(ctx context.Context) error {
	return retryUntilSuccess(ctx, time.Second, func(ctx context.Context) error { return n.put(ctx, "ready", nil, quorum) })
}

func (n *dragonboatNode) isLeader() bool {
	leader, _, known, err := n.host.GetLeaderID(dragonboatShard)
	return err == nil && known && leader == n.replica
}

func (n *dragonboatNode) put(ctx context.Context, key string, value []byte, _ level) error {
	_, err := n.host.SyncPropose(ctx, n.session, encodeEntry([]string{key}, [][]byte{value}))
	return err
}

func (n *dragonboatNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	return callWithTimeout(ctx, time.Minute, func(ctx context.Context) error {
		_, err := n.host.SyncPropose(ctx, n.session, encodeEntry(keys, values))
		return err
	})
}

func (n *dragonboatNode) get(ctx context.Context, key string, l level) (_ []byte, err error) {
	var found any
	if l == one {
		found, err = n.host.StaleRead(dragonboatShard, key)
	} else {
		found, err = n.host.SyncRead(ctx, dragonboatShard, key)
	}
	value, _ := found.([]byte)
	if err == nil && len(value) == 0 {
		err = errMissing
	}
	return value, err
}

// dragonboatState is a statemachine.IStateMachine, which Dragonboat guards with a lock of its own.
type dragonboatState struct {
	Values map[string][]byte
	// Numbers holds counters, expiry times, and the request IDs that were already counted.
	Numbers map[string]uint64
	Groups  map[string]map[string][]byte
}

func (s *dragonboatState) Update(e statemachine.Entry) (statemachine.Result, error) {
	if e.Cmd[0] == 0 {
		return statemachine.Result{Value: s.apply(e.Cmd, e.Index)}, nil
	}
	applyEntry(s.Values, slices.Clone(e.Cmd)) // The interface forbids keeping Cmd.
	return statemachine.Result{}, nil
}

// Lookup answers a read. query is either a key or a function passed to fetch.
func (s *dragonboatState) Lookup(query any) (any, error) {
	if key, ok := query.(string); ok {
		return s.Values[key], nil
	}
	return query.(func(*dragonboatState) [][]byte)(s), nil
}

func (s *dragonboatState) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(w).Encode(s)
}

func (s *dragonboatState) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	return gob.NewDecoder(r).Decode(s)
}

func (*dragonboatState) Close() error { return nil }
