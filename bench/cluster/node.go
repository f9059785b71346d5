package main

import (
	"context"
	"crypto/tls"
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

// nodeVariable is the environment variable that makes this program run as a node. Its value is a nodeConfig in
// JSON.
const nodeVariable = "KVSTORE_BENCH_NODE"

// A nodeConfig is the configuration that the parent passes to a child process.
type nodeConfig struct {
	System string
	// Program is the executable that runs the node. Empty means the current executable.
	Program string
	// Launcher, if set, is the executable that starts Program.
	Launcher string
	// ID, Dir and Listen are the node's name, directory and address. If Listen is empty, the process only runs
	// clients.
	ID, Dir, Listen string
	// Seeds lists the addresses on which the nodes listen for each other.
	Seeds []string
	// Fronts lists the nodes' client addresses, for systems that serve clients on a second port.
	Fronts []string
	// Handlers, if set, lists the HTTP servers that this process's callers use instead of the system's client.
	Handlers []string
	// Every is the sync interval. Zero syncs every write.
	Every time.Duration
	// Deadline is the timeout of each call.
	Deadline time.Duration
	// Level is the consistency level of reads, for systems that cannot choose it per call.
	Level level
	// Callers is the total number of callers in all processes.
	Callers    int
	Keys       int
	ValueBytes int
	// MemoryBytes is the memory budget of a kvstore node. Zero means its default.
	MemoryBytes int64
	// MaxCalls is the option of that name of a kvstore node.
	MaxCalls int
	// Joins makes the node join the existing cluster at Seeds instead of bootstrapping one.
	Joins bool
	// SideBySide is set if other clusters run on the same machine. They can occupy the CPU for seconds, which must
	// not trigger an election.
	SideBySide bool

	// tls is Options.TLS of a kvstore node. The node's own process sets it.
	tls *tls.Config
}

func (c nodeConfig) index() int         { return slices.Index(c.Seeds, c.Listen) }
func (c nodeConfig) clientAddr() string { return c.Fronts[c.index()] }

// A command is a request from the parent, sent as one JSON line to a node's standard input. The node writes one
// answer to its standard output.
type command struct {
	Do      string
	Callers int
	// From and Until delimit the measured time.
	From, Until time.Time
	// Time is how long the callers run for the "begin" and "burst" commands, and in each step of "offer".
	Time time.Duration
	// Mix selects the operations. For the "prepare" and "begin" commands, Mix.Call names the workload.
	Mix mix
	// Rate is the process's calls per second for the "arrive" and "run" commands. For "run", zero means unlimited.
	// For "offer", it is the process's share of the capacity.
	Rate float64
	// Profile is the file to which the "run", "endure", "burst" and "offer" commands write a CPU profile.
	Profile string
	// Share selects the keys that this process writes for the "endure" command.
	Share keyShare
	// Fault is the time at which another node fails during the "endure" command.
	Fault time.Time
}

// An answer is a node's response to a command, including any measurements.
type answer struct {
	Error  string
	Tally  tally
	Took   time.Duration // duration of a "burst" command
	Before counters
	After  counters
	// Peak is the node's peak resident memory in bytes, including the warm-up.
	Peak   int64
	Ordeal outageStats
	Leads  bool
	// Addr is the address of the HTTP server that the "serve" command has started.
	Addr string
	// Hints is the number of pending hints plus the number of partitions that need anti-entropy.
	Hints    int
	Flushing bool
	Waits    []callTiming
	Steps    []stepTally
}

// counters is a snapshot of cumulative counters. The difference between two snapshots is the cost of a workload.
type counters struct {
	CPU          time.Duration // user plus system time
	Mallocs      uint64
	SocketWrites uint64
	LogWrites    uint64
	LogSyncs     uint64
	CacheMisses  uint64
	TableReads   uint64
	// Hints counts the writes that a replica missed, whether they were stored as hints or left to anti-entropy.
	Hints uint64
}

// runAsNode runs a node if nodeVariable is set, and reports whether it did.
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

// A childProcess is the state of a process that runs a node or clients on the parent's behalf.
type childProcess struct {
	load
	id   string
	node node // nil in a client-only process
	// dataProcess is the process that stores the data: this process or an external server.
	dataProcess meter.Process
	// acked lists each caller's acknowledged keys. The "endure" command sets it and "verify" checks it.
	acked [][]int

	// openLoop is the load that the "arrive" command starts and "cease" stops.
	openLoop *openLoopLoad

	// prepared lists the prefixes of the datasets that this process has stored.
	prepared []string
	// callerGroup holds the callers that the "begin" command creates and "burst" runs.
	callerGroup callerGroup
}

// serve opens a node or client and executes commands until its input ends, which also happens if the parent dies.
// It does not close the store, because the data is discarded.
func serve(config nodeConfig, in io.Reader, out io.Writer) error {
	c := &childProcess{load: load{data: newData(config.Keys, config.ValueBytes), deadline: config.Deadline},
		id: config.ID, dataProcess: meter.Self}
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
	if s := systems[config.System]; config.Handlers != nil {
		c.store, err = dialHandlers(config)
	} else if config.Listen == "" {
		c.store, err = s.dial(context.Background(), config)
	} else if err = os.MkdirAll(config.Dir, 0o700); err == nil {
		c.node, err = s.open(config)
		c.store = c.node
	}
	return err
}

func (c *childProcess) handleCommand(ctx context.Context, a *answer) (err error) {
	switch c.Do {
	case "open":
		// The store is already open. The parent only needs the answer as confirmation.
	case "ready":
		return callWithTimeout(ctx, startTimeout, c.node.ready)
	case "leads":
		a.Leads = c.node.isLeader()
	case "serve":
		a.Addr, err = serveHandlers(c.store, c.deadline)
	case "state":
		if n, ok := c.node.(kvNode); ok {
			m := n.db.Metrics()
			a.Hints = m.PendingHints + m.NeedExchange
			a.Flushing = m.Engine.Memtables > 1
		}
	case "fill":
		return c.fill(ctx, c.node)
	case "fill-collections":
		return c.fillCollections(ctx)
	case "load-caches":
		return c.loadCaches(ctx)
	case "close":
		return c.node.(kvNode).db.Close()
	case "joined":
		return await(ctx, func() bool { return c.node.(kvNode).ownsPartitions(c.id) })
	case "arrive":
		c.openLoop = c.startOpenLoop(func() int { return rand.IntN(c.keyCount) })
	case "cease":
		a.Waits = c.openLoop.stopAt(c.Until)
	case "offer":
		if c.Profile != "" {
			err = startProfile(c.Profile)
			defer pprof.StopCPUProfile()
		}
		a.Steps = c.offer(ctx)
	case "run":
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

// recordUsage records in a the process's resource usage between from and c.Until.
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
		to.CacheMisses = m.Engine.CacheMisses
		to.TableReads = m.Engine.TableReads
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
