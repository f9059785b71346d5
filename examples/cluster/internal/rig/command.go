// Package rig runs the demos of command cluster. It starts a child process for each node, puts load on the cluster,
// injects faults, and verifies every write. A real service needs none of it.
package rig

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const (
	exitFailed = 1
	exitUsage  = 2
	// exitInterrupted is the status that shells report for a program killed by SIGINT.
	exitInterrupted = 130

	// minNodes is the smallest cluster that still has a quorum after losing one node.
	minNodes = 3
	maxNodes = 16
	// maxKeys limits memory use. The parent process needs about 150 bytes per key.
	maxKeys = 10_000_000
)

var errInterrupted = errors.New("interrupted")

// settings holds the command-line flags.
type settings struct {
	nodes    int
	headless bool
	dir      string
	source   string
	maxFile  int
	files    int
	callers  int
	outage   time.Duration
	port     int

	grow, autoscale, play, regions bool
	keys                           int
}

// changesMembers reports whether the selected demo adds or removes nodes.
func (s settings) changesMembers() bool { return s.grow || s.autoscale || s.play }

// Main runs the demo that the flags select, and returns the exit status. In the child processes that the demo starts,
// it calls serve instead.
func Main(serve Service) int {
	c, ok := nodeConfigFromEnv()
	if !ok {
		return run(os.Args[1:], os.Stdout, os.Stderr)
	}
	if err := runInstance(serve, c, os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return exitFailed
	}
	return 0
}

// run is the main function of the parent process. It returns the exit status.
func run(args []string, out, errs *os.File) int {
	s, err := parseFlags(args, errs)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(errs, "cluster:", err)
		return exitUsage
	}
	ctx, restore := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer restore()
	// Let a second Ctrl-C kill the parent immediately, which also ends its children.
	context.AfterFunc(ctx, restore)
	t := newDemoRun(s)
	t.front, err = startFrontProxy(t)
	if err != nil {
		fmt.Fprintln(errs, "cluster:", err)
		return exitFailed
	}
	defer t.front.close()
	fmt.Fprintln(out, "Console:", t.front.consoleURL())
	if err := t.prepare(); err != nil {
		fmt.Fprintln(errs, "cluster:", err)
		return exitFailed
	}
	var show display = headlessDisplay{out}
	width := math.MaxInt
	if !s.headless && isTerminal(out) {
		show = newTerminalDisplay(out, t)
	}
	err = t.run(ctx, show)
	if isTerminal(out) {
		width, _ = terminalSize(out)
	}
	t.printSummary(out, width)
	status := 0
	switch {
	case ctx.Err() != nil && (err != nil || !s.play):
		// Ctrl-C has cut the demo short. A -play session normally ends with Ctrl-C, so it gets here only if a step
		// also failed.
		err = errInterrupted
		status = exitInterrupted
		fmt.Fprintln(errs, "cluster:", err)
	case err != nil:
		status = exitFailed
		fmt.Fprintln(errs, "cluster:", err)
	case !t.score.passed():
		status = exitFailed
		fmt.Fprintln(errs, "cluster: not everything went as expected; see above")
	}
	fmt.Fprintln(out, strings.Join(wrapText("Verdict: ", t.score.verdict(err), width), "\n"))
	return status
}

func parseFlags(args []string, errs io.Writer) (settings, error) {
	var s settings
	f := flag.NewFlagSet("cluster", flag.ContinueOnError)
	f.SetOutput(errs)
	f.IntVar(&s.nodes, "nodes", 3, "`number` of nodes")
	f.BoolVar(&s.headless, "headless", false, "print one line per step, which is the default if the output is not a terminal")
	f.StringVar(&s.dir, "dir", "", "empty `directory` for data and logs, kept at the end (default a temporary one, removed at the end)")
	f.StringVar(&s.source, "src", "", "`directory` whose files are stored (default $(go env GOROOT)/src)")
	f.IntVar(&s.maxFile, "max-file", 1<<20, "skip files larger than this many `bytes`")
	f.IntVar(&s.files, "files", 0, "store at most this `many` files (default all)")
	f.IntVar(&s.callers, "callers", 32, "`number` of requests in flight")
	f.DurationVar(&s.outage, "outage", 8*time.Second, "how `long` reads and writes continue around the kill, before the restart")
	f.BoolVar(&s.grow, "grow", false, "another tour: add three nodes, lose a disk, remove three nodes")
	f.BoolVar(&s.autoscale, "autoscale", false, "another tour: the cluster starts and stops nodes as a load rises and falls")
	f.BoolVar(&s.play, "play", false,
		"no tour: stay up until Ctrl-C, with buttons in the console to kill, freeze, cut off, empty and add nodes")
	f.BoolVar(&s.regions, "regions", false, "-play with two data centres of -nodes each, 80 ms apart, and a button that cuts their link")
	f.IntVar(&s.port, "port", 0, "`port` of the console and the HTTP API, on 127.0.0.1 (default a free one)")
	f.IntVar(&s.keys, "keys", 0, "`number` of small keys to store instead of files "+
		"(default 1000000 with -grow, 10000 with -autoscale, 2000 with -play)")
	if err := f.Parse(args); err != nil {
		return s, err
	}
	s.play = s.play || s.regions
	switch {
	case f.NArg() > 0:
		return s, fmt.Errorf("unknown argument %q; there are only flags, see -help", f.Arg(0))
	case s.nodes < minNodes || s.nodes > maxNodes:
		return s, fmt.Errorf("-nodes is %d; use %d to %d", s.nodes, minNodes, maxNodes)
	case s.regions && (s.grow || s.autoscale || s.nodes > maxNodes/2):
		return s, fmt.Errorf("-regions cannot be combined with -grow or -autoscale, and allows at most -nodes %d", maxNodes/2)
	case s.maxFile < 0 || s.maxFile > maxValueBytes-tagBytes:
		return s, fmt.Errorf("-max-file is %d; use 0 to %d", s.maxFile, maxValueBytes-tagBytes)
	case s.callers < 1 || s.files < 0 || s.outage < 0:
		return s, errors.New("-callers must be positive, and -files and -outage must not be negative")
	case s.grow && s.autoscale, s.play && (s.grow || s.autoscale):
		return s, errors.New("-grow, -autoscale and -play are different tours; choose one")
	case s.port < 0 || s.port > math.MaxUint16:
		return s, fmt.Errorf("-port is %d; use 1 to %d, or leave it out for a free one", s.port, math.MaxUint16)
	case s.keys < 0 || s.keys > maxKeys || (s.keys > 0 && !s.changesMembers()):
		return s, fmt.Errorf("-keys is %d; use 1 to %d, with -grow, -autoscale or -play", s.keys, maxKeys)
	}
	if s.regions {
		s.nodes *= len(regionNames)
	}
	switch {
	case s.grow:
		s.keys = cmp.Or(s.keys, 1_000_000)
	case s.autoscale:
		s.keys = cmp.Or(s.keys, 10_000)
	case s.play:
		s.keys = cmp.Or(s.keys, 2000)
	case s.source == "":
		root, err := exec.Command("go", "env", "GOROOT").Output()
		if err != nil {
			return s, fmt.Errorf("go env GOROOT: %w; name a directory of files with -src", err)
		}
		s.source = filepath.Join(strings.TrimSpace(string(root)), "src")
	}
	return s, nil
}

// newTerminalDisplay returns a display that repaints the terminal f, or that prints plain lines if f does not
// support escape sequences.
func newTerminalDisplay(f *os.File, t *demoRun) display {
	enabled := enableANSIEscapes(f)
	if !enabled {
		return headlessDisplay{f}
	}
	return newScreen(f, t, func() (int, int) { return terminalSize(f) })
}

// isTerminal reports whether f is a terminal that can repaint, rather than a file or a pipe.
func isTerminal(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb"
}
