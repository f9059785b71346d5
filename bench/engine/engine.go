package main

import (
	"errors"
	"fmt"
	"strings"
)

// An engine is a store under test. Its methods are for any goroutine. A write is
// as durable on return as config.synced says. Keys and values are the caller's
// to reuse after the call.
type engine interface {
	// get appends the value to dst.
	get(dst, key []byte) (value []byte, found bool, err error)
	put(key, value []byte) error
	delete(key []byte) error
	// flush starts writing what is only in memory and the log to tables, where
	// the engine has such a call.
	flush() error
	close() error
}

// A scanner is an engine whose keys are ordered: visit gets up to n values of
// the keys from a key on. kvstore's tree orders keys by their hash, so it
// cannot scan a range of keys.
type scanner interface {
	scan(from []byte, n int, visit func(key, value []byte)) error
}

// A memoryBudgeter engine keeps its memory below so many bytes.
type memoryBudgeter interface{ memoryBudget() int64 }

// A config is what every adapter translates into the options of its engine. All
// engines get the same memory.
type config struct {
	dir           string
	synced        bool  // a write is durable when it returns
	cacheBytes    int64 // for blocks or records, where the engine has a cache
	memtableBytes int64 // where it has memtables
	memoryBytes   int64 // if set, for everything, instead of these two
	openFiles     int   // if set, bounds the open tables
}

// A engineSpec is one row of the register of engines.
type engineSpec struct {
	name string
	open func(config) (engine, error)
	// logSuffixes are the suffixes of the files that are not tables: what is in them is
	// in a table as well, or soon will be, or they keep space free.
	logSuffixes []string
	canScan     bool // it is a scanner
	// extra engines run only when named.
	extra bool
}

// ourEngine is the engine that the others are compared with.
const ourEngine = "kvstore"

// engineSpecs gets Pebble from its file, which takes a minute to compile and is behind the build tag "peers".
var engineSpecs = []engineSpec{
	{name: ourEngine, open: openKvstore, logSuffixes: []string{".log", "reserve"}},
	{name: "nothing", open: openNoop, extra: true},
}

func engineNames() []string {
	var names []string
	for _, p := range engineSpecs {
		names = append(names, p.name)
	}
	return names
}

func engineNamed(name string) (engineSpec, error) {
	for _, p := range engineSpecs {
		if p.name == name {
			return p, nil
		}
	}
	return engineSpec{}, fmt.Errorf("no engine %q; there are %s (Pebble needs a build with -tags peers)", name, strings.Join(engineNames(), ", "))
}

// selectEngines gives the engines of a comma-separated list, or all that are not extra.
func selectEngines(list string) ([]engineSpec, error) {
	var some []engineSpec
	if list == "" {
		for _, p := range engineSpecs {
			if !p.extra {
				some = append(some, p)
			}
		}
		return some, nil
	}
	for name := range strings.SplitSeq(list, ",") {
		p, err := engineNamed(name)
		if err != nil {
			return nil, err
		}
		some = append(some, p)
	}
	return some, nil
}

// noopEngine is an engine that does nothing: its row is what the measurement itself
// costs. Reads find an empty value, so that it cannot be verified.
type noopEngine struct{}

func openNoop(config) (engine, error) { return noopEngine{}, nil }

func (noopEngine) get(dst, _ []byte) ([]byte, bool, error) { return dst, true, nil }
func (noopEngine) put(_, _ []byte) error                   { return nil }
func (noopEngine) delete([]byte) error                     { return nil }
func (noopEngine) flush() error                            { return nil }
func (noopEngine) close() error                            { return nil }

// errNoScan is what a workload with scans gives for an engine without.
var errNoScan = errors.New("not applicable: the engine cannot scan a range of keys")
