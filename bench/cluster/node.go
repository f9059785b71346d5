package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// nodeVariable in the environment makes the process a node; its value is the
// configuration.
const nodeVariable = "KVSTORE_BENCH_NODE"

// A nodeConfig is what a node is started with.
type nodeConfig struct {
	System          string
	Program         string        // that runs the node; "" is this one
	ID, Dir, Listen string        // a process without Listen has only callers
	Seeds           []string      // where the nodes listen for each other
	Fronts          []string      // and for clients, where that takes a second port
	Every           time.Duration // sync interval, 0 syncs always
	Deadline        time.Duration // of a call
	Level           level         // of reads, where a call cannot choose it
	Callers         int           // of all processes
	Keys            int
	ValueBytes      int
	Joins           bool // the cluster of Seeds, which has formed
	SideBySide      bool // other clusters take the CPU for seconds, which must not bring about an election
}

func (c nodeConfig) index() int         { return slices.Index(c.Seeds, c.Listen) }
func (c nodeConfig) clientAddr() string { return c.Fronts[c.index()] }

// A command goes to a node's standard input, one JSON object per line; each gets
// one answer on its standard output.
type command struct {
	Do          string
	Callers     int
	From, Until time.Time     // what is counted
	Time        time.Duration // begin, burst: how long the callers call
	Mix         mix           // run; prepare, begin: Call names the workload
	Rate        float64       // arrive, run: calls a second of all callers; run takes 0 for no limit
	ValueBytes  int           // run: of values from now on; 0 leaves them as they are
	Profile     string        // run, endure, burst: a file for a CPU profile
	Share       keyShare      // endure: the keys of this process
	Fault       time.Time     // endure: when another node fails
}

// An answer is what a node measured between From and Until.
type answer struct {
	Error    string
	Tally    tally
	Took     time.Duration // of a burst
	Before   counters
	After    counters
	Peak     int64 // resident bytes of a node, warm-up included
	Ordeal   outageStats
	Leads    bool
	Hints    int // that the node keeps for others, and partitions that need an exchange
	Flushing bool
	Waits    []callTiming
	Ledger   resourceUsage
}

// counters only grow; the difference of two snapshots belongs to a workload.
type counters struct {
	CPU          time.Duration // user and system, this process
	Mallocs      uint64
	SocketWrites uint64
	LogWrites    uint64
	LogSyncs     uint64
	Hints        uint64 // kept, or turned into marks
}

// runAsNode serves as a node if the process was started as one.
func runAsNode() bool {
	text := os.Getenv(nodeVariable)
	if text == "" {
		return false
	}
	var c nodeConfig
	err := json.Unmarshal([]byte(text), &c)
	if err == nil {
		err = serve(c, os.Stdin, os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "node:", err)
		os.Exit(1)
	}
	return true
}

// A childProcess is a process of a cluster, seen from within.
type childProcess struct {
	load
	id          string
	node        node          // nil if it has only callers
	dataProcess meter.Process // of the data
	acked       [][]int       // from "endure" for "verify"

	openLoop *openLoopLoad // from "arrive" to "cease"

	prepared    []string    // the prefixes of the datasets that it has stored
	callerGroup callerGroup // from "begin" for "burst"
}

// serve opens a node or a client and does what it is told until its input ends, which it
// also does when the parent dies. Nothing is closed, since the data is thrown away.
func serve(config nodeConfig, in io.Reader, out io.Writer) error {
	c := &childProcess{load: load{data: newData(config.Keys, config.ValueBytes), deadline: config.Deadline}, id: config.ID, dataProcess: meter.Self}
	if err := c.open(config); err != nil {
		return json.NewEncoder(out).Encode(answer{Error: err.Error()})
	}
	if n, ok := c.node.(interface{ process() *os.Process }); ok {
		c.dataProcess = meter.Process(n.process().Pid)
		defer n.process().Kill()
	}
	for commands := json.NewDecoder(in); ; {
		if err := commands.Decode(&c.command); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		var a answer
		if err := c.handleCommand(context.Background(), &a); err != nil {
			a.Error = err.Error()
		}
		if err := json.NewEncoder(out).Encode(a); err != nil {
			return err
		}
	}
}

func (c *childProcess) open(config nodeConfig) (err error) {
	if s := systems[config.System]; config.Listen == "" {
		c.store, err = s.dial(context.Background(), config)
	} else if err = os.MkdirAll(config.Dir, 0o700); err == nil {
		c.node, err = s.open(config)
		c.store = c.node
	}
	return err
}

func (c *childProcess) handleCommand(ctx context.Context, a *answer) (err error) {
	switch c.Do {
	case "open": // the answer says that it is
	case "ready":
		return callWithTimeout(ctx, startTimeout, c.node.ready)
	case "leads":
		a.Leads = c.node.isLeader()
	case "state":
		if n, ok := c.node.(kvNode); ok {
			m := n.db.Metrics()
			a.Hints = m.PendingHints + m.NeedExchange
			a.Flushing = m.Engine.Memtables > 1
		}
	case "ledger":
		a.Ledger, err = c.readUsage(ctx)
	case "fill":
		return c.fill(ctx, c.node)
	case "update":
		return c.updateAll(ctx)
	case "touch":
		return c.touchCounter(ctx)
	case "close":
		return c.node.(kvNode).db.Close()
	case "joined":
		return await(ctx, func() bool { return c.node.(kvNode).ownsPartitions(c.id) })
	case "arrive":
		c.openLoop = c.startOpenLoop(func() int { return rand.IntN(len(c.keys)) })
	case "cease":
		a.Waits = c.openLoop.stopAt(c.Until)
	case "run":
		if c.ValueBytes > 0 && c.ValueBytes != c.valueBytes {
			c.data = newData(len(c.keys), c.ValueBytes)
		}
		observed := make(chan error, 1)
		go func() { observed <- c.recordUsage(ctx, c.From, a) }()
		a.Tally, err = c.run()
		return errors.Join(err, <-observed)
	case "prepare":
		return c.prepareDataset(ctx)
	case "begin":
		return c.startCallers(ctx)
	case "burst":
		if c.Profile != "" {
			err = startProfile(c.Profile)
			defer pprof.StopCPUProfile()
		}
		a.Tally, a.Took = c.callerGroup.runBurst(c.Time, c.deadline)
	case "count":
		return c.readCounters(ctx, &a.After)
	case "endure":
		observed := make(chan error, 1)
		go func() { observed <- c.recordUsage(ctx, c.Fault, a) }()
		a.Ordeal, c.acked, err = c.runThroughFailure()
		return errors.Join(err, <-observed)
	case "verify":
		a.Ordeal, err = c.countLostKeys(ctx, c.acked)
	default:
		return fmt.Errorf("no command %q", c.Do)
	}
	return err
}

// recordUsage notes what the process uses between a time and Until.
func (c *childProcess) recordUsage(ctx context.Context, from time.Time, a *answer) (err error) {
	c.dataProcess.ResetPeak()
	time.Sleep(time.Until(from))
	if c.Profile != "" {
		err = startProfile(c.Profile)
		defer pprof.StopCPUProfile()
	}
	err = errors.Join(err, c.readCounters(ctx, &a.Before))
	time.Sleep(time.Until(c.Until))
	if c.node != nil {
		a.Peak = int64(c.dataProcess.Peak())
	}
	return errors.Join(err, c.readCounters(ctx, &a.After))
}

func (c *childProcess) readCounters(ctx context.Context, to *counters) (err error) {
	to.CPU = meter.Self.CPU()
	to.Mallocs = meter.Mallocs()
	switch n := c.node.(type) {
	case kvNode:
		m := n.db.Metrics()
		to.SocketWrites = m.Transport.Writes
		to.LogWrites = m.Engine.Groups
		to.LogSyncs = m.Engine.Syncs
		to.Hints = m.HintsKept + m.HintsYielded
	case externalServer:
		to.CPU, err = n.cpuTime(ctx)
	}
	return err
}

// startProfile begins a CPU profile in a new file.
func startProfile(name string) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return pprof.StartCPUProfile(f)
}
