package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"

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

	Dir, ID string

	From, To, Value, Count int
}

// An answer holds the result of a command and the node's current state.
type answer struct {
	Err    string
	Calls  callStats
	Backup kvstore.BackupInfo
	Engine lsm.Metrics
}

type server struct {
	db *kvstore.DB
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
		s.db, err = kvstore.Open(o.Dir, &kvstore.Options{NodeID: o.ID, Logger: log.With("node", o.ID)})
	case "ready":
		err = s.db.Ready(ctx)
	case "put":
		err = splitAmongWriters(writers, o.From, o.To, func(from, to int) error { return putKeys(ctx, s.db, from, to, o.Value) })
	case "get":
		a.Calls, err = getKeys(ctx, s.db, o.To, compressibleValues(o.Value), o.Count)
	case "backup":
		a.Backup, err = s.db.BackupIncremental(ctx, o.Dir, o.Count)
	case "close":
		err = s.db.Close()
	default:
		err = fmt.Errorf("no order %q", o.Op)
	}
	return err
}
