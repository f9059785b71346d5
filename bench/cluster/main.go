// Cluster is an end-to-end benchmark of kvstore and comparable systems (its peers). Each node is a separate process
// with its own directory, and the nodes communicate over loopback. README.md lists the commands and describes how
// each system is configured.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"
)

const suiteNames = "embedded, client, failure, phases, sustained, light, overload, levels, strong, strong-failure, calls, redis, handlers"

// options holds the settings of a benchmark run.
type options struct {
	nodes, callers, keys, valueBytes, rounds int
	time, warm, syncInterval                 time.Duration
	deadline, cellTimeout                    time.Duration
	suite, systems, workloads                string
	externalPrograms                         []externalProgram
	dir, profiles, tables                    string
	// released is the executable that runs the nodes of the "released" system.
	released string
	// launcher, if set, is the executable that starts each node.
	launcher string
	// maxCalls is Options.MaxCalls of each kvstore node.
	maxCalls int
	// memoryMiB, if nonzero, overrides the suite's memory budget of each kvstore node.
	memoryMiB int64
	// saveAs is the path of the result files without their extension, built from -out and -label.
	saveAs       string
	perf, resume bool
	round        int // the current round, starting at 1
}

func main() {
	if runAsNode() {
		return
	}
	// Catch SIGPIPE, so that the run continues if the reader of its progress output goes away.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	tables, err := run(ctx, parseFlags(os.Args[1:]))
	stop()
	fmt.Print(tables)
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// parseFlags parses the command line, and exits the process if the arguments are invalid.
func parseFlags(args []string) (o options) {
	f := flag.NewFlagSet("cluster", flag.ExitOnError)
	f.StringVar(&o.suite, "suite", "embedded", "one of "+suiteNames)
	f.StringVar(&o.systems, "systems", "default",
		"comma-separated; default stands for the suite's own cells, these run every workload: "+systemNames())
	f.StringVar(&o.workloads, "workloads", "",
		"comma-separated, default all of the suite; embedded has "+strings.Join(suites["embedded"].workloadNames(), ", "))
	f.Func("beside", "`name:workload:command` of a program that runs in each round and prints \"N ops/s\"; may be repeated", func(text string) error {
		p, err := parseProgram(text)
		o.externalPrograms = append(o.externalPrograms, p)
		return err
	})
	f.StringVar(&o.released, "released", "", "this benchmark built against an earlier version: the `program` for the nodes of the system released")
	f.StringVar(&o.launcher, "launcher", "", "a `program` that gets each node's directory and executable, and execs the latter; see throttled.sh")
	f.IntVar(&o.nodes, "nodes", 3, "nodes, one process each")
	f.IntVar(&o.callers, "callers", 64, "callers in all, spread over the nodes")
	f.IntVar(&o.maxCalls, "max-calls", 0, "Options.MaxCalls of each kvstore node; default no limit")
	f.Int64Var(&o.memoryMiB, "memory", 0, "Options.MemoryBytes of each kvstore node, in MiB; default that of the suite")
	f.IntVar(&o.keys, "keys", 0, "keys of 16 bytes; default 100000, 20000 for calls, redis and handlers, 2000000 for sustained")
	f.IntVar(&o.valueBytes, "value", 100, "bytes of a value, at least 8")
	f.IntVar(&o.rounds, "rounds", 5, "interleaved rounds; the table shows medians")
	f.DurationVar(&o.time, "time", 0, "time of one measurement; default 5s, 300ms for calls, "+
		"1s for redis, 2s for handlers, 1m for sustained, 3s for phases, 7s for overload")
	f.DurationVar(&o.warm, "warm", 0, "time before it that is not counted; default 10s, 3s for failure, 75ms for calls, "+
		"250ms for redis, 500ms for handlers, 1s for phases, sustained, light and levels, 5s for overload")
	f.DurationVar(&o.deadline, "deadline", 0, "of each call, 0 for none; default 5s, 500ms for failure and phases, "+
		"10s for calls, redis, handlers and sustained, 1s for overload")
	f.DurationVar(&o.cellTimeout, "patience", 0,
		"a cell has failed after this, -warm and 8 times -time; default 1m, 5m for phases, handlers and sustained")
	f.DurationVar(&o.syncInterval, "every", time.Second, "sync interval of the unsynced workload")
	f.StringVar(&o.profiles, "profiles", "", "directory for CPU profiles of each process in the measured time")
	f.StringVar(&o.dir, "dir", "", "where the nodes keep their data, default a temporary directory; use a real disk")
	f.BoolVar(&o.perf, "perf", false, "count kvstore's system calls with perf stat (Linux, needs permission)")
	out := f.String("out", "", "directory for the results, as JSON lines and as a table; default none")
	label := f.String("label", "", "name of the result files, which a run replaces; default the suite")
	f.BoolVar(&o.resume, "resume", false, "keep the cells that -out has, and measure those that are missing or failed")
	f.StringVar(&o.tables, "tables", "", "measure nothing: print the tables of a suite's .jsonl `file`")
	_ = f.Parse(args)
	if f.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "cluster: %q is not a flag; see -help\n", f.Arg(0))
		os.Exit(2)
	}

	s := suites[o.suite]
	o.time = cmp.Or(o.time, s.time, 5*time.Second)
	given := map[string]bool{}
	f.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if !given["warm"] {
		o.warm = s.warm
	}
	if !given["keys"] {
		o.keys = cmp.Or(s.keys, 100_000)
	}
	if !given["deadline"] {
		o.deadline = s.deadline
	}
	o.cellTimeout = cmp.Or(o.cellTimeout, s.cellTimeout, time.Minute)
	if *out != "" {
		o.saveAs = filepath.Join(*out, cmp.Or(*label, o.suite))
	}
	return o
}

// run runs the benchmark, saves the results and returns them as tables. It may return partial tables together with
// an error.
func run(ctx context.Context, o options) (tables string, err error) {
	for _, dir := range []string{o.dir, o.profiles} {
		if err := os.MkdirAll(cmp.Or(dir, "."), 0o755); err != nil {
			return "", err
		}
	}
	if o.tables != "" {
		results, err := readResults(o.tables)
		return tabulate(results), err
	}
	groups, err := planRound(o)
	if err != nil {
		return "", err
	}
	j, err := openJournal(o.saveAs, o.resume)
	if err != nil {
		return "", err
	}
	earlier := len(j.results)
	err = measure(ctx, o, groups, j)
	for _, r := range j.results[earlier:] {
		if err == nil && r.Failure != "" {
			err = errors.New("some cells failed; after a run with -out, add -resume to measure only these again")
		}
	}
	return tabulate(j.results), err
}

// describeSettings returns a description of the benchmark's parameters and platform.
func (o options) describeSettings() string {
	limit := ""
	if o.maxCalls > 0 {
		limit = fmt.Sprintf(", MaxCalls %d", o.maxCalls)
	}
	if o.memoryMiB > 0 {
		limit += fmt.Sprintf(", MemoryBytes %d MiB", o.memoryMiB)
	}
	return fmt.Sprintf("Suite %s: %d nodes, N=3%s, %d callers in all, keys 16 B, values %d B, %d keys, "+
		"%v measured after %v, deadline %v, sync interval %v where unsynced. %s, %s/%s, %d CPUs.",
		o.suite, o.nodes, limit, o.callers, o.valueBytes, o.keys, o.time, o.warm, o.deadline, o.syncInterval,
		runtime.Version(), runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
}
