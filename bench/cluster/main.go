// Cluster measures the whole path of a request, in kvstore and in its peers: each node is a
// process with its own directory, joined to the others over loopback. README.md has the
// commands and says how each system is set up.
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

const suiteNames = "embedded, client, failure, seconds, phases, lasting, held, light, strong, strong-failure, released, busy, calls, redis"

// options are the settings of a whole measurement.
type options struct {
	nodes, callers, keys, valueBytes, rounds int
	time, warm, syncInterval                 time.Duration
	deadline, cellTimeout                    time.Duration
	suite, systems, workloads                string
	externalPrograms                         []externalProgram
	dir, profiles, tables                    string
	released                                 string // the program for the nodes of that system
	saveAs                                   string // -out and -label
	perf, resume                             bool
	round                                    int // that is running
}

func main() {
	if runAsNode() {
		return
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // a run goes on when nobody reads its progress
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	tables, err := run(ctx, parseFlags(os.Args[1:]))
	stop()
	fmt.Print(tables)
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// parseFlags ends the process if it cannot read the arguments.
func parseFlags(args []string) (o options) {
	f := flag.NewFlagSet("cluster", flag.ExitOnError)
	f.StringVar(&o.suite, "suite", "embedded", "one of "+suiteNames)
	f.StringVar(&o.systems, "systems", "default", "comma-separated; default stands for the suite's own cells, these run every workload: "+systemNames())
	f.StringVar(&o.workloads, "workloads", "", "comma-separated, default all of the suite; embedded has "+strings.Join(suites["embedded"].workloadNames(), ", "))
	f.Func("beside", "`name:workload:command` of a program that runs in each round and prints \"N ops/s\"; may be repeated", func(text string) error {
		p, err := parseProgram(text)
		o.externalPrograms = append(o.externalPrograms, p)
		return err
	})
	f.StringVar(&o.released, "released", "", "this benchmark built against an earlier version: the `program` for the nodes of the system released")
	f.IntVar(&o.nodes, "nodes", 3, "nodes, one process each")
	f.IntVar(&o.callers, "callers", 64, "callers in all, spread over the nodes")
	f.IntVar(&o.keys, "keys", 0, "keys of 16 bytes; default 100000, 20000 for calls and redis")
	f.IntVar(&o.valueBytes, "value", 100, "bytes of a value, at least 16")
	f.IntVar(&o.rounds, "rounds", 5, "interleaved rounds; the table shows medians")
	f.DurationVar(&o.time, "time", 0, "time of one measurement; default 5s, 300ms for calls, 1s for seconds and redis, 2s for busy, 3m for lasting and held, 3s for phases")
	f.DurationVar(&o.warm, "warm", 0, "time before it that is not counted; default 10s, 3s for failure, 75ms for calls, 250ms for redis, 300ms for seconds, 500ms for busy, 1s for phases, lasting, held and light")
	f.DurationVar(&o.deadline, "deadline", 0, "of each call, 0 for none; default 5s, 500ms for failure and phases, 10s for calls and redis")
	f.DurationVar(&o.cellTimeout, "patience", 0, "a cell has failed after this, -warm and 8 times -time; default 1m, 5m for phases and lasting")
	f.DurationVar(&o.syncInterval, "every", time.Second, "sync interval of the unsynced workload")
	f.StringVar(&o.profiles, "profiles", "", "directory for CPU profiles of each process in the measured time")
	f.StringVar(&o.dir, "dir", "", "where the nodes keep their data, default a temporary directory; use a real disk")
	f.BoolVar(&o.perf, "perf", false, "count kvstore's system calls with perf stat (Linux, needs permission)")
	out := f.String("out", "", "directory for the results, as JSON lines and as a table; default none")
	label := f.String("label", "", "name of the result files, which a run replaces; default path for embedded, else the suite")
	f.BoolVar(&o.resume, "resume", false, "keep the cells that -out has, and measure those that are missing or failed")
	f.StringVar(&o.tables, "tables", "", "measure nothing: print the tables of a suite's .jsonl `file`")
	_ = f.Parse(args)
	if f.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "cluster: %q is not a flag; see -help\n", f.Arg(0))
		os.Exit(2)
	}

	name := o.suite
	s := suites[o.suite]
	if name == "embedded" {
		name = "path"
	}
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
		o.saveAs = filepath.Join(*out, cmp.Or(*label, name))
	}
	return o
}

// run measures and saves. It may give tables together with an error.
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

// describeSettings tells how the cells of a suite are measured.
func (o options) describeSettings() string {
	return fmt.Sprintf("Suite %s: %d nodes, N=3, %d callers in all, keys 16 B, values %d B, %d keys, "+
		"%v measured after %v, deadline %v, sync interval %v where unsynced. %s, %s/%s, %d CPUs.",
		o.suite, o.nodes, o.callers, o.valueBytes, o.keys, o.time, o.warm, o.deadline, o.syncInterval,
		runtime.Version(), runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
}
