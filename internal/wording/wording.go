// Package wording lets a message name things as its reader knows them: options and methods for a Go
// program, flags and commands for kvctl.
//
// A message gives both in braces, first Go's words and then those of kvctl:
//
//	wording.Errorf("%s answers; use {DB.Remove|'kvctl remove'}", id)
//
// The choice is made in the constant text, before any key, path or name is put in, so these stay
// as they are. Either side may be empty. Verbs such as %s stand outside of the braces.
package wording

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
)

// A Reader is whom a message is for.
type Reader uint8

// The readers, in the order of their words in braces.
const (
	Go Reader = iota
	Kvctl
)

var processReader atomic.Uint32

// Own is the reader of this process: Go, unless SetOwn says otherwise.
func Own() Reader { return Reader(processReader.Load()) }

// SetOwn is for kvctl, which calls it before all else.
func SetOwn(r Reader) { processReader.Store(uint32(r)) }

type contextKey struct{}

// Context gives a context for a call whose results r will read.
func (r Reader) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, contextKey{}, r)
}

// For is the reader of a call's results, who may be a client. It is for texts in plans and statuses.
func For(ctx context.Context) Reader {
	if r, ok := ctx.Value(contextKey{}).(Reader); ok {
		return r
	}
	return Own()
}

var choicePattern = regexp.MustCompile(`\{([^{}|]*)\|([^{}|]*)\}`)

// Of words a constant text for this reader.
func (r Reader) Of(text string) string {
	return choicePattern.ReplaceAllString(text, [...]string{Go: "${1}", Kvctl: "${2}"}[r])
}

// Of words a constant text for the reader of this process.
func Of(text string) string { return Own().Of(text) }

// Errorf is fmt.Errorf for a format with choices. The error keeps both wordings, so it may be made
// before SetOwn, and be told to a reader in another process.
func Errorf(format string, a ...any) error {
	if !strings.Contains(format, "|") {
		return fmt.Errorf(format, a...)
	}
	e := &dualTextError{wrapper: fmt.Errorf(Go.Of(format), a...)}
	for _, r := range []Reader{Go, Kvctl} {
		args := append([]any(nil), a...)
		for i, arg := range args {
			if err, ok := arg.(error); ok {
				args[i] = textError(r.Tell(err))
			}
		}
		e.texts[r] = fmt.Errorf(r.Of(format), args...).Error()
	}
	return e
}

type dualTextError struct {
	wrapper error // of the errors that the format wraps
	texts   [2]string
}

func (e *dualTextError) Error() string   { return e.texts[Own()] }
func (e *dualTextError) Unwrap() []error { return unwrapAll(e.wrapper) }

type textError string

func (t textError) Error() string { return string(t) }

// Tell gives the text of err for this reader. An error that wraps others has their whole texts in
// its own, and each gives way to its other wording.
func (r Reader) Tell(err error) string {
	if e, ok := err.(*dualTextError); ok {
		return e.texts[r]
	}
	all := err.Error()
	if r == Own() {
		return all
	}
	for _, inner := range unwrapAll(err) {
		if inner != nil {
			all = strings.Replace(all, inner.Error(), r.Tell(inner), 1)
		}
	}
	return all
}

func unwrapAll(err error) []error {
	switch e := err.(type) {
	case interface{ Unwrap() error }:
		return []error{e.Unwrap()}
	case interface{ Unwrap() []error }:
		return e.Unwrap()
	}
	return nil
}
