// Command large runs kvstore at sizes that no test reaches, and reports the time and resources used.
//
//	go run . one -dir DIR -keys 1e9      # fill, Open, gets, a kill and a restart
//	go run . heavy -dir DIR -kvctl PATH  # far more data than memory: failures under load, and a restore
//	go run . many -dir DIR -nodes 100 -kvctl PATH
//	go run . backups -dir DIR -keys 1e7  # the size of incremental backups
//	go run . thin fill -dir DIR          # a terabyte of tables in 6 GB of disk, for the other thin trials
//
// README.md explains the rows. It needs Linux.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// A run holds the flags and output of one invocation of the command.
type run struct {
	dir       string
	keys      int
	bulk      int
	value     int
	gets      int
	rate      int
	minFreeGB float64
	fillFor   time.Duration
	timeout   time.Duration

	kvctl  string
	nodes  int
	memory string
	idle   time.Duration

	archive bool
	outage  time.Duration
	phases  regexp.Regexp

	out io.Writer
}

func main() {
	if os.Getenv(nodeVariable) != "" {
		os.Exit(serveCommands())
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := execute(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "large:", err)
		os.Exit(1)
	}
}

func execute(ctx context.Context, args []string, out io.Writer) error {
	if len(args) > 0 && args[0] == "thin" {
		return executeThin(ctx, args[1:], out, simulate)
	}
	r := &run{out: out}
	trials := map[string]func(context.Context) error{
		"one":     r.measureOneNode,
		"heavy":   r.measureHeavy,
		"many":    r.measureManyNodes,
		"backups": r.measureBackups,
	}
	if len(args) == 0 || trials[args[0]] == nil {
		return errors.New("begin with one, heavy, many, backups or thin; -h after it lists the flags")
	}
	defaults := run{keys: 1e6, value: 8, rate: 200, memory: "16MiB"}
	if args[0] == "heavy" {
		defaults = run{keys: 8e6, value: 1000, rate: 2000, memory: "256MiB"}
	}
	f := flag.NewFlagSet(args[0], flag.ContinueOnError)
	f.StringVar(&r.dir, "dir", "", "the `directory` for the data, which stays (required)")
	keys := f.Float64("keys", float64(defaults.keys), "keys to fill in")
	bulk := f.Float64("bulk", 0, "one: so many of the keys are written straight into tables, not put")
	f.IntVar(&r.value, "value", defaults.value, "bytes of a value, at least 8; beyond those, half of them compress")
	f.IntVar(&r.gets, "gets", 20_000, "gets for each row that measures them")
	f.IntVar(&r.rate, "rate", defaults.rate, "heavy, many: calls a second of the load")
	f.Float64Var(&r.minFreeGB, "spare", 8, "end the fill when fewer `GB` of the volume are free")
	f.DurationVar(&r.fillFor, "fill-for", 0, "end the fill after so long, and measure with the keys that there are")
	f.DurationVar(&r.timeout, "patience", 12*time.Hour, "the longest wait for a node or a cluster")
	f.StringVar(&r.kvctl, "kvctl", "kvctl", "heavy, many: the `program` that serves")
	f.IntVar(&r.nodes, "nodes", 10, "many: the processes that form the cluster")
	f.StringVar(&r.memory, "memory", defaults.memory, "heavy, many: the --memory-bytes of each")
	f.DurationVar(&r.idle, "idle", time.Minute, "many: how long idle nodes are watched; heavy: the length of the phase steady")
	f.BoolVar(&r.archive, "archive", true, "heavy: keep an archive")
	f.DurationVar(&r.outage, "outage", 100*time.Second, "heavy: how long a node is away")
	f.TextVar(&r.phases, "phases", regexp.MustCompile("."), "heavy: a `regexp` that selects the phases after the fill")
	if err := f.Parse(args[1:]); err != nil {
		return err
	}
	r.keys = int(*keys)
	r.bulk = int(*bulk)
	if r.dir == "" || f.NArg() > 0 || r.keys < 1 || r.value < 8 || r.gets < 1 || r.rate < 1 || r.nodes < 3 || r.idle <= 0 {
		return errors.New("give -dir and no argument; -value is at least 8, -nodes at least 3, and other numbers are positive")
	}
	if err := r.prepare(); err != nil {
		return err
	}
	return trials[args[0]](ctx)
}

// prepare checks that processes can be measured, and creates the run's directory.
func (r *run) prepare() error {
	if meter.Self.Resident() == 0 {
		return errors.New("this program measures processes as only Linux allows")
	}
	dir, err := filepath.Abs(r.dir)
	if err != nil {
		return err
	}
	r.dir = dir
	return os.MkdirAll(r.dir, 0o755)
}

// printRow prints one result.
func (r *run) printRow(name string, wall, cpu time.Duration, format string, a ...any) {
	fmt.Fprintf(r.out, "%-24s %9.2f s %9.2f s of CPU   %s\n", name, wall.Seconds(), cpu.Seconds(), fmt.Sprintf(format, a...))
}

// await polls check until it returns nil or errProcessExited. On timeout, the error includes check's last error.
func (r *run) await(ctx context.Context, every time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	for {
		missing := check()
		if missing == nil || errors.Is(missing, errProcessExited) {
			return missing
		}
		if err := pause(ctx, every); err != nil {
			return fmt.Errorf("%w: %w", missing, err)
		}
	}
}

// errProcessExited means that a node's process has exited, so there is no point in waiting for the node.
var errProcessExited = errors.New("the process has ended")

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
