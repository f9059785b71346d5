// Engine benchmarks kvstore's storage engine, package lsm, against Pebble. The comment on each adapter explains how
// the engine is configured. Pebble needs the build tag "peers".
//
//	go build -tags peers .
//	./engine -quick                             # a smoke test of everything with tiny sizes, about a minute
//	./engine -out results                       # the main rows, under an hour on two cores
//	./engine -long                              # every workload, and longer: hours
//	./engine -from results/a.jsonl,results/b.jsonl -out results -label both
//	./engine -workloads 'fill,read-uniform/*'
//	./engine -verify -quick                     # every read is compared with what was written
//	./engine -large 50000000 -keep /big         # gets from a store whose indexes exceed the memory
//
// Every measurement runs in a separate process that opens one store. A round runs each workload on all engines back
// to back, in rotating order, so that noise affects all engines alike. The tables show medians.
//
// Keys are 16 bytes long. Values are random bytes that repeat once, or JSON documents if the workload's name ends in
// "-json". A workload that reads starts from a data set that was loaded before the first round and has no background
// work pending. A workload that also writes gets a copy of the data set.
//
// With -large, kvstore and Pebble get 64 MiB of memory in total, and 1 GiB for comparison. kvstore keeps the
// upper-level runs that loading leaves behind. Pebble gets a single sorted run, its best layout for gets. With
// -keep, the stores are kept, and a later run extends them to its -large size. Delete them afterwards.
package main

import (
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

// A profile is a preset of data sizes and durations.
type profile struct {
	rounds                int
	time, warm, overwrite time.Duration
	fillTimeout           time.Duration
	// quiet is how long the process must be idle before its background work counts as finished.
	quiet time.Duration
	// These are the key counts of the small, large and reopened data sets, which have 100-byte values.
	keys, manyKeys, reopenKeys uint64
	// fillBytes is the amount that a fill writes, and bigBytes the size of the data set with 1 KiB values.
	fillBytes, bigBytes       int64
	cacheBytes, memtableBytes int64 // the same for every engine
	// mainOnly restricts the run to mainRows, unless -workloads is given.
	mainOnly bool
}

var standard = profile{rounds: 5, time: 1500 * time.Millisecond, warm: 3 * time.Second,
	overwrite: 20 * time.Second, fillTimeout: time.Minute, mainOnly: true,
	quiet: time.Second, keys: 1_000_000, manyKeys: 5_000_000, reopenKeys: 10_000_000, fillBytes: 512 << 20,
	bigBytes: 1 << 30, cacheBytes: 256 << 20, memtableBytes: 64 << 20}

var long = profile{rounds: 5, time: 5 * time.Second, warm: 6 * time.Second, overwrite: time.Minute, fillTimeout: 2 * time.Minute,
	quiet: time.Second, keys: 1_000_000, manyKeys: 5_000_000, reopenKeys: 10_000_000, fillBytes: 512 << 20,
	bigBytes: 1 << 30, cacheBytes: 256 << 20, memtableBytes: 64 << 20}

var quick = profile{rounds: 1, time: 100 * time.Millisecond, warm: 50 * time.Millisecond, overwrite: time.Second, fillTimeout: time.Second,
	quiet: 100 * time.Millisecond, keys: 5_000, manyKeys: 20_000, reopenKeys: 30_000, fillBytes: 2 << 20,
	bigBytes: 8 << 20, cacheBytes: 2 << 20, memtableBytes: 1 << 20}

// options holds the settings of a benchmark run.
type options struct {
	profile
	workloads, engines string
	// dir and profiles are the directories for stores and CPU profiles. out is the path of the result files without
	// their extension, or "" to save nothing.
	dir, profiles, out string
	verify             bool

	// large is the number of keys for the "large" workloads. If it is set, only those workloads run.
	large       uint64
	largeValue  int
	largeMemory int64
	// keep, if set, is the directory in which large data sets are kept between runs.
	keep string

	// A zero value disables each of the following limits.
	deadline time.Duration // time limit for the whole run
	timeout  time.Duration // time limit for one child process
	diskGiB  float64       // size limit for one store
}

func main() {
	if runAsChild() {
		return
	}
	o := options{profile: standard}
	for _, arg := range os.Args[1:] {
		// Select the profile before parsing, so that other flags override it regardless of their position.
		switch arg {
		case "-quick", "--quick":
			o.profile = quick
		case "-long", "--long":
			o.profile = long
		}
	}
	flag.Bool("quick", false, "tiny sizes and one round, to see that everything works")
	flag.Bool("long", false, "every workload, and longer measurements")
	flag.DurationVar(&o.deadline, "deadline", 0, "end the run after this time, with the results it has; default none")
	flag.DurationVar(&o.timeout, "timeout", 30*time.Minute, "drop an engine from the run if one load or measurement takes longer")
	flag.Float64Var(&o.diskGiB, "disk", 0, "drop an engine from the run if one of its stores takes more GiB; default no limit")
	flag.IntVar(&o.rounds, "rounds", o.rounds, "interleaved rounds; the tables show medians")
	flag.DurationVar(&o.time, "time", o.time, "time of one measurement")
	flag.DurationVar(&o.warm, "warm", o.warm, "time before it that is not counted")
	flag.DurationVar(&o.overwrite, "overwrite", o.overwrite, "time of the steady overwrite")
	flag.DurationVar(&o.fillTimeout, "limit", o.fillTimeout, "a fill that takes longer ends early")
	flag.DurationVar(&o.quiet, "quiet", o.quiet, "a process that idles this long has done its background work")
	flag.Uint64Var(&o.keys, "keys", o.keys, "keys of the small data set, values of 100 B")
	flag.Uint64Var(&o.manyKeys, "many", o.manyKeys, "keys of the large data set, values of 100 B")
	flag.Uint64Var(&o.reopenKeys, "most", o.reopenKeys, "keys of the data set that is opened again, values of 100 B")
	flag.Int64Var(&o.fillBytes, "fill", o.fillBytes, "bytes of keys and values that a fill writes")
	flag.Int64Var(&o.bigBytes, "big", o.bigBytes, "bytes of the data set with values of 1 KiB; four times the cache")
	flag.Int64Var(&o.cacheBytes, "cache", o.cacheBytes, "bytes of each engine's cache")
	flag.Int64Var(&o.memtableBytes, "memtable", o.memtableBytes, "bytes of each engine's memtable")
	flag.Uint64Var(&o.large, "large", 0, "keys of a data set whose indexes exceed -memory: run the family large instead of all others")
	flag.IntVar(&o.largeValue, "value", 100, "bytes of a value with -large")
	flag.Int64Var(&o.largeMemory, "memory", 64<<20, "bytes of all the memory of an engine with -large; ample is 16 times that")
	flag.StringVar(&o.keep, "keep", "",
		"directory in which the data sets of -large stay, to be used again or grown; -rounds 0 only fills them")
	flag.StringVar(&o.workloads, "workloads", "",
		"comma-separated names, patterns or families; default the main ones, with -long or -quick all")
	flag.StringVar(&o.engines, "engines", "", "comma-separated engines; default kvstore, and pebble if it is built in")
	flag.StringVar(&o.dir, "dir", "", "where the stores are, default a temporary directory; use a real disk")
	flag.StringVar(&o.profiles, "profiles", "", "directory for a CPU profile of each measurement; default none")
	flag.BoolVar(&o.verify, "verify", false,
		"check every value that is read, and all of them after closing and opening again; not for figures")
	list := flag.Bool("list", false, "show engines and workloads, measure nothing")
	from := flag.String("from", "", "comma-separated files of JSON lines: show what they hold, measure nothing")
	out := flag.String("out", "", "directory for the results: JSON lines, tables, a plot for each family; default none")
	label := flag.String("label", "latest", "name of the result files; a run replaces those of its name")
	flag.Parse()
	if flag.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "engine: %q is not a flag\n", flag.Arg(0))
		os.Exit(2)
	}
	if *list {
		fmt.Println(engineNames())
		for _, w := range workloads(o.profile) {
			fmt.Println(w.Name)
		}
		return
	}
	if *out != "" {
		o.out = filepath.Join(*out, *label)
	}
	if err := report(o, *from); err != nil {
		fmt.Fprintln(os.Stderr, "engine:", err)
		os.Exit(1)
	}
}

// report runs the benchmark, or reads earlier results from the files in from, and prints and saves the tables.
// After an interrupt, it reports the partial results.
func report(o options, from string) error {
	var results []result
	var err error
	head := commandLine(os.Args[1:]) + "\n"
	if from != "" {
		if results, err = readResults(strings.Split(from, ",")); err != nil {
			return err
		}
	} else {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		began := time.Now()
		results, err = measure(ctx, o)
		head += describeSettings(o) + fmt.Sprintf("Run on %s in %v.\n\n",
			began.UTC().Format(time.DateOnly), time.Since(began).Round(time.Second))
		if err != nil {
			head += "The run is incomplete: some rows have fewer rounds, or none.\n\n"
		}
	}
	if len(results) == 0 {
		return err
	}
	text := head + tabulate(results)
	fmt.Print("\n" + text)
	if o.out != "" {
		err = errors.Join(err, save(o.out, results, text))
	}
	return err
}

// commandLine returns the shell command that repeats this run, as a Markdown code block.
func commandLine(args []string) string {
	line := "    go run -tags peers ."
	for _, arg := range args {
		if strings.ContainsAny(arg, " *?[") {
			arg = "'" + arg + "'"
		}
		line += " " + arg
	}
	return line + "\n"
}

// describeSettings returns a description of the benchmark's parameters and platform.
func describeSettings(o options) string {
	return fmt.Sprintf("%d rounds of %v after %v warm. Cache %d MiB, memtable %d MiB, fills of %d MiB. %s, %s/%s, %d CPUs.\n",
		o.rounds, o.time, o.warm, o.cacheBytes>>20, o.memtableBytes>>20, o.fillBytes>>20,
		runtime.Version(), runtime.GOOS, runtime.GOARCH, runtime.NumCPU())
}
