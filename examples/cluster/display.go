package main

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A display shows the tour while it runs.
type display interface {
	open()
	note(line string) // about the running step
	stepDone(step)
	close()
}

// headless prints one line per step.
type headless struct{ out io.Writer }

func (h headless) open()            {}
func (h headless) close()           {}
func (h headless) note(line string) { fmt.Fprintln(h.out, " ", line) }
func (h headless) stepDone(s step)  { fmt.Fprintln(h.out, s) }

// noteEvery is the least time between two notes of progress.
const noteEvery = 3 * time.Second

func (t *tour) note(format string, a ...any) { t.show.note(fmt.Sprintf(format, a...)) }

// noteAtTimes is note for what the script hears too often to print it all.
func (t *tour) noteAtTimes(format string, a ...any) {
	if time.Since(t.noted) >= noteEvery {
		t.noted = time.Now()
		t.note(format, a...)
	}
}

// String is one line.
func (s step) String() string { return s.head() + s.result }

// head is what stands before the result.
func (s step) head() string { return fmt.Sprintf("%-12s %7s  ", s.name, seconds(s.took)) }

// summarize prints the account of the whole tour, in lines narrower than width.
func (t *tour) summarize(w io.Writer, width int) {
	s := &t.score
	fmt.Fprintf(w, "\n%-21s %11s %10s %10s %10s\n", "latency at the client", "calls", "p50", "p99", "max")
	for _, d := range t.latencies.distributions() {
		fmt.Fprintf(w, "%-21s %11s %10s %10s %10s\n", d.verb+" "+d.level.String(), count(d.count), millis(d.p50), millis(d.p99), millis(d.max))
	}
	fmt.Fprintln(w)
	say := func(head, text string) {
		fmt.Fprintln(w, strings.TrimRight(strings.Join(wrap(head, text, width), "\n"), " "))
	}
	line := func(name string, number *atomic.Int64, remark string) {
		say(fmt.Sprintf("%-21s %11s  ", name, count(int(number.Load()))), remark)
	}
	line("acknowledged writes", &s.acked, "")
	line("reads compared", &s.read, "")
	line("lost writes", &s.lost, "must be 0")
	line("wrong bytes", &s.wrong, "must be 0")
	line("failed requests", &s.errors, "must be 0")
	if t.resizes() {
		line("retried", &s.repeated, "after a retryable error")
	} else {
		line("failed over", &s.repeated, "under way at the kill, and sent again")
		line("stale at one", &s.staleAtOne, "before the kill; reads at one may be")
	}
	if t.play {
		line("refused", &s.refused, "for lack of a quorum")
	}
	for _, p := range s.problems() {
		say("  problem: ", p)
	}
	fmt.Fprintln(w)
}

// wrap breaks text into lines that are narrower than width. The first begins with head, and the
// others are indented as far. Only a word that is longer than a line is divided.
func wrap(head, text string, width int) (lines []string) {
	if len(head) > width/2 { // too little room would be left beside it
		head, text = "", head+text
	}
	room := max(width-1-len(head), 1)
	rest := []rune(strings.ReplaceAll(text, "\n", " "))
	for len(rest) > room {
		end, next := room, room
		for i := room; i > 0; i-- {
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

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

func millis(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d.Microseconds())/1000) }

// size gives a size in MB or KB, powers of ten.
func size(n int64) string {
	if n >= 1e6 {
		return fmt.Sprintf("%.1f MB", float64(n)/1e6)
	}
	return fmt.Sprintf("%.1f KB", float64(n)/1e3)
}

// count groups the digits of n.
func count(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
