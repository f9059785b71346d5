//go:build peers

package main

import (
	"context"
	"encoding/gob"
	"errors"
	"io"
	"maps"
	"net"
	"net/rpc"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
)

func init() {
	systems["raft"] = system{open: openRaft, atLeader: true, alwaysSyncs: true}
	systems["raft-spread"] = system{open: openRaft, alwaysSyncs: true}
}

// A raftNode is an in-memory map replicated by hashicorp/raft. Followers forward calls to the leader over net/rpc,
// which the "raft-spread" system and the "failure" suite need.
type raftNode struct {
	config  nodeConfig
	raft    *raft.Raft
	state   raftState
	members map[raft.ServerID]*rpc.Client
}

func openRaft(c nodeConfig) (node, error) {
	n := &raftNode{config: c, members: map[raft.ServerID]*rpc.Client{}}
	n.state.mu.values = raftValues{}
	o := raft.DefaultConfig()
	o.LocalID = raft.ServerID(c.ID)
	o.LogLevel = "off"
	o.BatchApplyCh = true
	o.MaxAppendEntries = 256
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(c.Dir, "raft.db"),
		BoltOptions: &bbolt.Options{NoFreelistSync: true, FreelistType: bbolt.FreelistMapType}})
	if err != nil {
		return nil, err
	}
	log, errLog := raft.NewLogCache(512, bolt)
	snapshots, errSnapshots := raft.NewFileSnapshotStore(c.Dir, 2, io.Discard)
	transport, errTransport := raft.NewTCPTransport(c.Listen, nil, 3, 10*time.Second, io.Discard)
	front, errFront := net.Listen("tcp", c.clientAddr())
	if err := errors.Join(errLog, errSnapshots, errTransport, errFront, rpc.RegisterName("Leader", n)); err != nil {
		return nil, err
	}
	var all raft.Configuration
	for i, addr := range c.Seeds {
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(nodeID(i)), Address: raft.ServerAddress(addr)})
	}
	if err := raft.BootstrapCluster(o, log, bolt, snapshots, transport, all); err != nil {
		return nil, err
	}
	if n.raft, err = raft.NewRaft(o, &n.state, log, bolt, snapshots, transport); err != nil {
		return nil, err
	}
	go rpc.Accept(front) // runs until the process exits
	return n, nil
}

func (n *raftNode) ready(ctx context.Context) (err error) {
	for i, addr := range n.config.Fronts {
		if n.members[raft.ServerID(nodeID(i))], err = rpc.Dial("tcp", addr); err != nil {
			return err
		}
	}
	return retryUntilSuccess(ctx, time.Second, func(ctx context.Context) error { return n.put(ctx, "ready", nil, quorum) })
}

func (n *raftNode) isLeader() bool { return n.raft.State() == raft.Leader }

func (n *raftNode) put(ctx context.Context, key string, value []byte, _ level) error {
	return n.fill(ctx, []string{key}, [][]byte{value})
}

func (n *raftNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	entry := encodeEntry(keys, values)
	if n.isLeader() {
		return n.Write(entry, nil)
	}
	_, err := n.forward(ctx, "Leader.Write", entry)
	return err
}

func (n *raftNode) get(ctx context.Context, key string, l level) (value []byte, err error) {
	switch {
	case l == one:
		value = n.state.get(key)
	case n.isLeader():
		err = n.Read(key, &value)
	default:
		value, err = n.forward(ctx, "Leader.Read", key)
	}
	if err == nil && len(value) == 0 {
		err = errMissing
	}
	return value, err
}

// Write commits a log entry. It must be called on the leader.
func (n *raftNode) Write(entry []byte, _ *[]byte) error {
	return n.raft.Apply(entry, n.config.Deadline).Error()
}

// Read reads a key after a majority has confirmed that this node is the leader.
func (n *raftNode) Read(key string, value *[]byte) error {
	err := n.raft.VerifyLeader().Error()
	*value = n.state.get(key)
	return err
}

func (n *raftNode) forward(ctx context.Context, method string, arg any) ([]byte, error) {
	_, id := n.raft.LeaderWithID()
	if id == "" {
		return nil, errors.New("no leader")
	}
	var value []byte
	done := make(chan error, 1)
	// Use a goroutine, because even sending the request blocks when a frozen leader's socket buffer is full.
	go func() { done <- n.members[id].Call(method, arg, &value) }()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// raftState is a raft.FSM.
type raftState struct {
	mu struct {
		sync.RWMutex
		values raftValues
	}
}

func (s *raftState) get(key string) []byte {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mu.values[key]
}

func (s *raftState) Apply(entry *raft.Log) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	applyEntry(s.mu.values, entry.Data)
	return nil
}

func (s *raftState) Snapshot() (raft.FSMSnapshot, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return maps.Clone(s.mu.values), nil
}

func (s *raftState) Restore(r io.ReadCloser) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.mu.values)
	return gob.NewDecoder(r).Decode(&s.mu.values)
}

// raftValues is a raft.FSMSnapshot.
type raftValues map[string][]byte

func (v raftValues) Persist(sink raft.SnapshotSink) error {
	if err := gob.NewEncoder(sink).Encode(v); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (raftValues) Release() {}
