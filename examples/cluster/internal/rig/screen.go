package rig

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore"
)

const (
	// paintInterval is how often the screen is repainted and the nodes are polled for their status.
	paintInterval = 250 * time.Millisecond
	// defaultWidth and defaultHeight are used if the terminal does not report its size.
	defaultWidth, defaultHeight = 80, 24
	// maxNotes is how many lines are shown below the running step.
	maxNotes = 9

	heading   = "%-4s %7s %-7s %-7s %9s %10s %8s %8s %10s"
	rowFormat = "%-4s %7d %-7s %-7s %9s %10s %8s %8s %10s"

	hideCursor  = "\x1b[?25l"
	showCursor  = "\x1b[?25h"
	clearLine   = "\x1b[2K"
	moveUpLines = "\x1b[%dA\r"
	clearBelow  = "\x1b[J"
	bold        = "\x1b[1m"
	plain       = "\x1b[0m"
)

// A screen is the display for a terminal. It prints each finished step once. Below those it repaints the running
// step and a table of the nodes.
type screen struct {
	out  io.Writer
	size func() (width, height int)
	tour *demoRun
	stop chan struct{} // closed to stop the painting goroutine
	loop sync.WaitGroup
	mu   struct {
		sync.Mutex
		// notes holds the latest messages of the running step.
		notes []string
	}

	// The remaining fields are owned by the painting goroutine.
	printed int // number of finished steps already printed
	lines   int // number of lines that the next repaint overwrites
	painted time.Time
	rows    map[string]nodeRow
}

// A nodeRow holds the latest data for one node's row of the table.
type nodeRow struct {
	report statusReport
	// calls is the number of gets and puts that the node has coordinated.
	calls     uint64
	perSecond float64
	// seen is the node's status as another node sees it.
	seen kvstore.MemberStatus
}

func newScreen(out io.Writer, t *demoRun, size func() (width, height int)) *screen {
	return &screen{out: out, size: size, tour: t, stop: make(chan struct{}), rows: map[string]nodeRow{}}
}

func (s *screen) open() {
	fmt.Fprint(s.out, hideCursor)
	s.loop.Go(func() {
		tick := time.Tick(paintInterval)
		for {
			s.paint(false)
			select {
			case <-tick:
			case <-s.stop:
				s.paint(true)
				return
			}
		}
	})
}

func (s *screen) showMessage(line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.notes = append(s.mu.notes[max(len(s.mu.notes)+1-maxNotes, 0):], line)
}

// stepDone clears the step's messages. The next repaint shows its result.
func (s *screen) stepDone(stepResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.notes = nil
}

func (s *screen) close() {
	close(s.stop)
	s.loop.Wait()
	fmt.Fprint(s.out, showCursor)
}

// paint redraws the screen. If last is set, it leaves only the finished steps.
func (s *screen) paint(last bool) {
	if !last {
		s.pollNodes(s.tour.progress.nodes())
	}
	width, height := s.size()
	var b strings.Builder
	if s.lines > 0 {
		fmt.Fprintf(&b, moveUpLines, s.lines)
	}
	over, running := s.tour.progress.steps()
	var lines, live []string
	for _, step := range over[s.printed:] {
		lines = append(lines, wrapText(step.linePrefix(), step.result, width)...)
	}
	if !last {
		live = s.linesToRepaint(running, width, height)
	}
	for _, l := range append(lines, live...) {
		b.WriteString(clearLine + l + "\n")
	}
	// Clear after drawing, because some terminals copy a fully cleared screen into their scrollback.
	b.WriteString(clearBelow)
	s.printed = len(over)
	s.lines = len(live)
	_, _ = io.WriteString(s.out, b.String())
}

// linesToRepaint returns the lines that are redrawn on every repaint. They must fit in the terminal, because the cursor
// cannot return to lines that have scrolled away. Messages are dropped first, and then table rows.
func (s *screen) linesToRepaint(running stepResult, width, height int) []string {
	var top, notes, table []string
	if running.name != "" {
		top = wrapText(running.linePrefix(), s.tour.progress.bar(), width)
	}
	s.mu.Lock()
	for _, note := range s.mu.notes {
		notes = append(notes, wrapText("  ", note, width)...)
	}
	s.mu.Unlock()
	// A narrow terminal loses the rightmost columns.
	clip := func(l string) string { return l[:min(len(l), width-1)] }
	if nodes := s.tour.progress.nodes(); nodes != nil {
		table = []string{"", bold + clip(fmt.Sprintf(heading, "node", "pid", "state", "seen as",
			"heartbeat", "calls", "calls/s", "repairs", "records")) + plain}
		for _, n := range nodes {
			table = append(table, clip(s.formatRow(n)))
		}
	}
	sc := &s.tour.score
	bottom := slices.Concat([]string{""},
		wrapText("", fmt.Sprintf("%s writes acknowledged, %s reads compared, %d lost, %d wrong, %d failed",
			formatCount(int(sc.acked.Load())), formatCount(int(sc.read.Load())), sc.lost.Load(), sc.wrong.Load(), sc.errors.Load()), width),
		wrapText("Console: ", s.tour.front.consoleURL(), width))
	available := max(height-1-len(top)-len(bottom), 0)
	table = table[:min(len(table), available)]
	notes = notes[max(len(notes)+len(table)-available, 0):]
	lines := slices.Concat(top, notes, table, bottom)
	return lines[:min(len(lines), height-1)]
}

// pollNodes fetches the status of all serving nodes and updates their rows.
func (s *screen) pollNodes(nodes []*node) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	var mu sync.Mutex
	reports := map[string]statusReport{}
	_ = forEachNodeInParallel(nodes, func(n *node) error {
		r, err := n.fetchStatus(ctx)
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			reports[n.memberID()] = r
		}
		return nil
	})
	now := time.Now()
	for id, r := range reports {
		row := s.rows[id]
		calls := r.Metrics.Gets + r.Metrics.Puts
		row.perSecond = 0
		if calls >= row.calls {
			// Compute a rate only if the counter has not gone backwards, as it does when the node restarts.
			row.perSecond = float64(calls-row.calls) / now.Sub(s.painted).Seconds()
		}
		row.report = r
		row.calls = calls
		s.rows[id] = row
	}
	for id, r := range reports {
		for _, m := range r.Status.Members {
			if m.ID != id {
				row := s.rows[m.ID]
				row.seen = m
				s.rows[m.ID] = row
			}
		}
	}
	s.painted = now
}

// formatRow formats one node's row of the table.
func (s *screen) formatRow(n *node) string {
	state, p := n.state()
	r := s.rows[n.memberID()]
	pid := 0
	if p != nil {
		pid = p.pid()
	}
	if state != stateServing {
		r.perSecond = 0
	}
	if state == stateDown {
		r.seen = kvstore.MemberStatus{}
	}
	m := r.report.Metrics
	// This may count a key several times, because it can be in the memtable and in several tables.
	records := int(m.Engine.MemtableRecords + m.Engine.Records)
	return fmt.Sprintf(rowFormat, n.config.ID, pid, state, r.seen.State, formatSeconds(r.seen.HeartbeatAge),
		formatCount(int(r.calls)), formatCount(int(r.perSecond)), formatCount(int(m.WriteBacks)), formatCount(records))
}

// bar returns the progress bar of the running step.
func (p *progress) bar() string {
	const cells = 30
	done := p.done.Load()
	total := p.total.Load()
	if total == 0 {
		return "…"
	}
	full := int(cells * done / total)
	return fmt.Sprintf("[%s%s] %s of %s",
		strings.Repeat("=", full), strings.Repeat(" ", cells-full), formatCount(int(done)), formatCount(int(total)))
}
