package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"example.com/kvstore/internal/base/outlet"
)

// An output prints results to stdout, and notes and errors to stderr.
type output struct {
	stdout, stderr io.Writer
	json           bool
	lastProgressAt time.Time
	// nonBlocking is set if printing must not hang on a stalled reader.
	nonBlocking bool
	// nextCommand is the command with which a dry run ends, or nil. It is printed last, even after an error.
	nextCommand *shellCommand
	// summary holds the fields that flushSummary has yet to print.
	summary jsonObject
}

// A jsonObject is a command's result for -o json.
type jsonObject = map[string]any

func parseOutputFormat(s string) (isJSON bool, err error) {
	if s != "table" && s != "json" {
		return false, errors.New("use table or json; give a file name as an argument")
	}
	return s == "json", nil
}

// printResult prints data as JSON if -o json is given, and text otherwise.
func (o *output) printResult(data any, text string) error { return o.print(o.stdout, data, text) }

// printToStderr is like printResult for notes and summaries that are not part of the result.
func (o *output) printToStderr(data any, text string) { o.print(o.stderr, data, text) }

// addToSummary is like printToStderr, but with -o json it collects the fields in one object. Scripts read the totals,
// the error and the next command from the last line.
func (o *output) addToSummary(fields jsonObject, text string) {
	switch {
	case !o.json:
		o.printToStderr(nil, text)
	case o.summary == nil:
		o.summary = fields
	default:
		maps.Copy(o.summary, fields)
	}
}

func (o *output) flushSummary() {
	if o.summary != nil {
		o.printToStderr(o.summary, "")
		o.summary = nil
	}
}

func (o *output) notef(format string, a ...any) {
	text := fmt.Sprintf(format, a...)
	o.printToStderr(jsonObject{"note": text}, text)
}

// printProgress prints a note at most once per second, and nothing during the first second.
func (o *output) printProgress(format string, a ...any) {
	if time.Since(o.lastProgressAt) < time.Second {
		return
	}
	if !o.lastProgressAt.IsZero() {
		o.notef(format, a...)
	}
	o.lastProgressAt = time.Now()
}

func describeError(err error, code int) (jsonObject, string) {
	text := strings.TrimPrefix(err.Error(), "kvstore: ")
	return jsonObject{"error": text, "code": code}, "kvctl: " + text
}

// makeNonBlocking keeps the process from exiting or hanging when nobody reads its output. 'kvctl serve' needs this.
func (o *output) makeNonBlocking() {
	signal.Ignore(syscall.SIGPIPE)
	o.nonBlocking = true
}

func (o *output) print(w io.Writer, data any, text string) error {
	if !o.nonBlocking {
		return o.write(w, data, text)
	}
	var once outlet.CallbackQueue
	once.Send(func() { o.write(w, data, text) })
	once.Flush()
	return nil
}

func (o *output) write(w io.Writer, data any, text string) (err error) {
	if o.json {
		e := json.NewEncoder(w)
		e.SetEscapeHTML(false)
		return e.Encode(data)
	}
	if text != "" {
		_, err = fmt.Fprintln(w, strings.Map(replaceControlChar, strings.TrimSuffix(text, "\n")))
	}
	return err
}

// replaceControlChar replaces control characters, which could manipulate a terminal, with U+FFFD.
func replaceControlChar(r rune) rune {
	if unicode.IsControl(r) && r != '\n' && r != '\t' {
		return utf8.RuneError
	}
	return r
}

// quoteIfNeeded formats a key or value as a table cell, quoting it if it would be ambiguous or unprintable.
func quoteIfNeeded(s string) string {
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	ambiguous := s == "" || s[0] == '"' || strings.TrimSpace(s) != s
	if ambiguous || !utf8.ValidString(s) || strings.ContainsFunc(s, unprintable) {
		return strconv.Quote(s)
	}
	return s
}

// formatTable aligns rows whose cells are separated by tabs.
func formatTable(rows []string) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	io.WriteString(w, strings.Join(rows, "\n"))
	w.Flush()
	return b.String()
}

// nonNilSlice returns a non-nil copy of s, so that an empty slice is marshaled as [] instead of null.
func nonNilSlice[T any](s []T) []T { return append([]T{}, s...) }

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

func (o *output) logger(level slog.Level) *slog.Logger {
	options := &slog.HandlerOptions{Level: level}
	if o.json {
		return slog.New(slog.NewJSONHandler(o.stderr, options))
	}
	return slog.New(slog.NewTextHandler(o.stderr, options))
}
