package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lsm"
)

// This file implements the child process that runs an embedded node. It reads commands as JSON lines and answers
// each until its input ends.

// nodeVariable is the environment variable that makes this program run as a node.
const nodeVariable = "KVSTORE_BENCH_NODE"

// writers is the number of goroutines that fill a node concurrently, so that several batches share one sync.
const writers = 4

// A command is a request from the parent to a node process.
type command struct {
	Op string

	Dir, ID, Listen string
	Seeds           []string

	From, To, Value, Count int
}

// An answer holds the result of a command and the node's current state.
type answer struct {
	Err    string
	Addr   string
	Calls  callStats
	Status kvstore.Status
	Backup kvstore.BackupInfo
	Engine lsm.Metrics
	// Horizon is the oldest horizon (the time up to which all owners have every write) among a sample of keys.
	Horizon time.Time
}

type server struct {
	db       *kvstore.DB
	stopLoad func() (callStats, error)
}

func serveCommands() (exitCode int) {
	var s server
	in := json.NewDecoder(os.Stdin)
	out := json.NewEncoder(os.Stdout)
	for {
		var (
			o command
			a answer
		)
		if in.Decode(&o) != nil {
			return 0
		}
		if err := s.handleCommand(context.Background(), o, &a); err != nil {
			a.Err = err.Error()
		}
		if s.db != nil {
			a.Addr = s.db.Addr()
			a.Engine = s.db.Metrics().Engine
		}
		if out.Encode(a) != nil {
			return 1
		}
	}
}

func (s *server) handleCommand(ctx context.Context, o command, a *answer) (err error) {
	switch o.Op {
	case "open":
		log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
		s.db, err = kvstore.Open(o.Dir, &kvstore.Options{NodeID: o.ID, Listen: o.Listen, Seeds: o.Seeds, Logger: log.With("node", o.ID)})
	case "ready":
		err = s.db.Ready(ctx)
	case "status":
		a.Status, err = s.db.Status(ctx)
	case "horizon":
		a.Horizon, err = s.oldestHorizon(ctx)
	case "put":
		var writing sync.WaitGroup
		failed := make([]error, writers)
		keys := int64(o.To - o.From)
		for i := range int64(writers) {
			writing.Go(func() {
				failed[i] = putKeys(ctx, s.db, o.From+int(keys*i/writers), o.From+int(keys*(i+1)/writers), o.Value)
			})
		}
		writing.Wait()
		err = errors.Join(failed...)
	case "get":
		a.Calls, err = getKeys(ctx, s.db, o.To, o.Value, o.Count)
	case "begin load":
		s.stopLoad = startLoad(ctx, s.db, o.To, o.Value, o.Count)
	case "end load":
		a.Calls, err = s.stopLoad()
	case "backup":
		a.Backup, err = s.db.BackupIncremental(ctx, o.Dir, o.Count)
	case "close":
		err = s.db.Close()
	default:
		err = fmt.Errorf("no order %q", o.Op)
	}
	return err
}

func (s *server) oldestHorizon(ctx context.Context) (time.Time, error) {
	lowest := time.Now()
	for i := range 64 {
		e, err := s.db.Explain(ctx, key(i))
		if err != nil {
			return time.Time{}, err
		}
		if e.Horizon.Before(lowest) {
			lowest = e.Horizon
		}
	}
	return lowest, nil
}
