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

const suiteNames = "embedded, client, failure, burst, seconds, phases, lasting, held, light, strong, strong-failure, released, busy"

// options are the settings of a whole measurement.
type options struct {
	nodes, callers, keys, valueBytes, rounds int
	watches                                  int
	time, warm, every                        time.Duration
	deadline, patience                       time.Duration
	suite, systems, workloads                string
	beside                                   []program
	move, moveValues, list                   string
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
	tables, err := run(ctx, parse(os.Args[1:]))
	stop()
	fmt.Print(tables)
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// parse ends the process if it cannot read the arguments.
func parse(args []string) (o options) {
	f := flag.NewFlagSet("cluster", flag.ExitOnError)
	f.StringVar(&o.suite, "suite", "embedded", "one of "+suiteNames)
	f.StringVar(&o.systems, "systems", "default", "comma-separated; default stands for the suite's own cells, these run every workload: "+systemNames())
	f.StringVar(&o.workloads, "workloads", "", "comma-separated, default all of the suite; embedded has "+strings.Join(suites["embedded"].workloadNames(), ", "))
	f.Func("beside", "`name:workload:command` of a program that runs in each round and prints \"N ops/s\"; may be repeated", func(text string) error {
		p, err := parseProgram(text)
		o.beside = append(o.beside, p)
		return err
	})
	f.StringVar(&o.released, "released", "", "this benchmark built against an earlier version: the `program` for the nodes of the system released")
	f.IntVar(&o.nodes, "nodes", 3, "nodes, one process each")
	f.IntVar(&o.callers, "callers", 64, "callers in all, spread over the nodes")
	f.IntVar(&o.keys, "keys", 0, "keys; each has 16 bytes; default 100,000, or 1,000,000 with -move")
	f.IntVar(&o.valueBytes, "value", 100, "bytes of a value, at least 16")
	f.IntVar(&o.rounds, "rounds", 5, "interleaved rounds; the table shows medians")
	f.DurationVar(&o.time, "time", 0, "time of one measurement; default 5s, 1s for seconds, 2s for busy, 3m for lasting and held, 3s for phases and with -move")
	f.DurationVar(&o.warm, "warm", 0, "time before it that is not counted; default 10s, 3s for failure and burst, 300ms for seconds, 500ms for busy, 1s for phases, lasting, held, light and with -move")
	f.DurationVar(&o.deadline, "deadline", 0, "of each call, 0 for none; default 5s, 500ms for failure and phases")
	f.DurationVar(&o.patience, "patience", 0, "a cell has failed after this, -warm and 8 times -time; default 1m, 5m for phases and lasting")
	f.DurationVar(&o.every, "every", time.Second, "sync interval of the unsynced workload")
	f.StringVar(&o.move, "move", "", "instead of the workloads: measure moves of data; all, or some of "+strings.Join(moveParts, ","))
	f.StringVar(&o.list, "list", "", "instead of the workloads: list groups of 50 keys among these `numbers` of keys, such as 100000,10000000")
	f.IntVar(&o.watches, "watch", 0, "instead of the workloads: measure the delay of a watch, and the cost of this `number` of them")
	f.StringVar(&o.moveValues, "move-values", "1024,16384", "further sizes of values for -move rate and fresh")
	f.StringVar(&o.profiles, "profiles", "", "directory for CPU profiles of each process in the measured time, or in the joins of -move")
	f.StringVar(&o.profiles, "move-profiles", "", "the same as -profiles")
	f.StringVar(&o.dir, "dir", "", "where the nodes keep their data, default a temporary directory; use a real disk")
	f.BoolVar(&o.perf, "perf", false, "count kvstore's system calls with perf stat (Linux, needs permission)")
	out := f.String("out", "", "directory for the results, as JSON lines and as a table; default none")
	label := f.String("label", "", "name of the result files, which a run replaces; default path for embedded, else the suite or move")
	f.BoolVar(&o.resume, "resume", false, "keep the cells that -out has, and measure those that are missing or failed")
	f.StringVar(&o.tables, "tables", "", "measure nothing: print the tables of a suite's .jsonl `file`")
	if _ = f.Parse(args); f.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "cluster: %q is not a flag; see -help\n", f.Arg(0))
		os.Exit(2)
	}

	name, keys, measured, s := o.suite, 100_000, 5*time.Second, suites[o.suite]
	switch {
	case o.move != "":
		name, keys, measured, s = "move", 1_000_000, 3*time.Second, suite{warm: time.Second}
	case o.list != "":
		name, measured, s = "list", 2*time.Second, suite{warm: time.Second}
	case o.watches > 0:
		name, measured, s = "watch", 2*time.Second, suite{warm: time.Second}
	case name == "embedded":
		name = "path"
	}
	o.keys, o.time = cmp.Or(o.keys, keys), cmp.Or(o.time, s.time, measured)
	given := map[string]bool{}
	f.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if !given["warm"] {
		o.warm = s.warm
	}
	if !given["deadline"] {
		o.deadline = s.deadline
	}
	o.patience = cmp.Or(o.patience, s.patience, time.Minute)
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
	heading := o.describe(fmt.Sprintf("%d rounds of %v", o.rounds, o.time)) + "\n\n"
	switch {
	case o.tables != "":
		results, err := readResults(o.tables)
		return tabulate(results), err
	case o.move != "":
		lines, table, err := measureMoves(ctx, o)
		if err != nil {
			return "", err
		}
		return heading + table, save(o.saveAs, lines, heading+table)
	case o.list != "":
		lines, err := measureListings(ctx, o)
		if err != nil {
			return "", err
		}
		tables = tabulateListings(o, lines)
		return tables, save(o.saveAs, lines, tables)
	case o.watches > 0:
		lines, err := measureWatches(ctx, o)
		if err != nil {
			return "", err
		}
		tables = tabulateWatches(o, lines)
		return tables, save(o.saveAs, lines, tables)
	}
	return runSuite(ctx, o)
}

func runSuite(ctx context.Context, o options) (tables string, err error) {
	groups, err := plan(o)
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

// setting tells how the cells of a suite are measured.
func (o options) setting() string {
	return "Suite " + o.suite + ": " + o.describe(fmt.Sprintf("%v measured after %v, deadline %v, sync interval %v where unsynced", o.time, o.warm, o.deadline, o.every))
}

// describe tells what a table was measured on.
func (o options) describe(times string) string {
	return fmt.Sprintf("%d nodes, N=3, %d callers in all, keys 16 B, values %d B, %d keys, %s. %s, %s/%s, %d CPUs.",
		o.nodes, o.callers, o.valueBytes, o.keys, times, runtime.Version(), runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
}
