package rig

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A display shows the progress of the demo.
type display interface {
	open()
	// showMessage shows a message about the running step.
	showMessage(line string)
	stepDone(stepResult)
	close()
}

// headlessDisplay prints one line per step.
type headlessDisplay struct{ out io.Writer }

func (h headlessDisplay) open()                   {}
func (h headlessDisplay) close()                  {}
func (h headlessDisplay) showMessage(line string) { fmt.Fprintln(h.out, " ", line) }
func (h headlessDisplay) stepDone(s stepResult)   { fmt.Fprintln(h.out, s) }

// noteInterval is the minimum time between two progress messages.
const noteInterval = 3 * time.Second

func (t *demoRun) showMessage(format string, a ...any) { t.show.showMessage(fmt.Sprintf(format, a...)) }

// showMessageRateLimited shows a progress message, unless it has shown one within the last noteInterval.
func (t *demoRun) showMessageRateLimited(format string, a ...any) {
	if time.Since(t.lastNoteAt) >= noteInterval {
		t.lastNoteAt = time.Now()
		t.showMessage(format, a...)
	}
}

// String formats the step's name, duration and result as one line.
func (s stepResult) String() string { return s.linePrefix() + s.result }

// linePrefix formats the step's name and duration.
func (s stepResult) linePrefix() string {
	return fmt.Sprintf("%-12s %7s  ", s.name, formatSeconds(s.took))
}

// printSummary prints the latencies and totals of the whole demo, in lines narrower than width.
func (t *demoRun) printSummary(w io.Writer, width int) {
	s := &t.score
	fmt.Fprintf(w, "\n%-21s %11s %10s %10s %10s\n", "latency at the client", "calls", "p50", "p99", "max")
	for _, d := range t.latencies.summaries() {
		fmt.Fprintf(w, "%-21s %11s %10s %10s %10s\n",
			d.verb+" "+d.level.String(), formatCount(d.count), formatMillis(d.p50), formatMillis(d.p99), formatMillis(d.max))
	}
	fmt.Fprintln(w)
	say := func(head, text string) {
		fmt.Fprintln(w, strings.TrimRight(strings.Join(wrapText(head, text, width), "\n"), " "))
	}
	line := func(name string, number *atomic.Int64, remark string) {
		say(fmt.Sprintf("%-21s %11s  ", name, formatCount(int(number.Load()))), remark)
	}
	line("acknowledged writes", &s.acked, "")
	line("reads compared", &s.read, "")
	line("lost writes", &s.lost, "must be 0")
	line("wrong bytes", &s.wrong, "must be 0")
	line("failed requests", &s.errors, "must be 0")
	if t.changesMembers() {
		line("retried", &s.retries, "after a retryable error")
	} else {
		line("failed over", &s.retries, "in flight at the kill, and sent again")
		line("stale at one", &s.staleAtOne, "before the kill; reads at one may be stale")
	}
	if t.play {
		line("refused", &s.refused, "for lack of a quorum")
	}
	for _, p := range s.problems() {
		say("  problem: ", p)
	}
	fmt.Fprintln(w)
}

// wrapText breaks text into lines narrower than width. The first line starts with head, and the others are indented
// to match. A word is split only if it is longer than a line.
func wrapText(head, text string, width int) (lines []string) {
	if len(head) > width/2 {
		// Indenting by such a long prefix would leave too little space for the text.
		text = head + text
		head = ""
	}
	available := max(width-1-len(head), 1)
	rest := []rune(strings.ReplaceAll(text, "\n", " "))
	for len(rest) > available {
		end, next := available, available
		for i := available; i > 0; i-- {
			if rest[i] == ' ' {
				end = i
				next = i + 1
				break
			}
		}
		lines = append(lines, head+string(rest[:end]))
		head = strings.Repeat(" ", len(head))
		rest = rest[next:]
	}
	return append(lines, head+string(rest))
}

func formatSeconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

func formatMillis(d time.Duration) string {
	return fmt.Sprintf("%.1f ms", float64(d.Microseconds())/1000)
}

// formatSize formats a byte count in decimal MB or KB.
func formatSize(n int64) string {
	if n >= 1e6 {
		return fmt.Sprintf("%.1f MB", float64(n)/1e6)
	}
	return fmt.Sprintf("%.1f KB", float64(n)/1e3)
}

// formatCount formats n with thousands separators.
func formatCount(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
