package main

import (
	"errors"
	"fmt"
	"strings"
)

// An engine is a storage engine under test. Its methods are safe for concurrent use and do not retain keys or
// values. Writes are durable on return if config.synced is set.
type engine interface {
	// get appends the value to dst.
	get(dst, key []byte) (value []byte, found bool, err error)
	put(key, value []byte) error
	delete(key []byte) error
	// flush starts writing the memtables to table files, if the engine supports that.
	flush() error
	close() error
}

// A scanner is an engine that supports range scans: scan visits up to n keys in order, starting at from. kvstore is
// not a scanner, because it orders keys by their hash.
type scanner interface {
	scan(from []byte, n int, visit func(key, value []byte)) error
}

// A memoryBudgeter is an engine that limits its total memory and reports the limit in bytes.
type memoryBudgeter interface{ memoryBudget() int64 }

// A config holds the settings that each adapter translates into its engine's options. All engines get the same
// amount of memory.
type config struct {
	dir string
	// synced makes each write durable before it returns.
	synced bool
	// cacheBytes is the size of the block or record cache, if the engine has one.
	cacheBytes int64
	// memtableBytes is the size of a memtable, if the engine has memtables.
	memtableBytes int64
	// memoryBytes, if set, is a total memory budget that replaces cacheBytes and memtableBytes.
	memoryBytes int64
	// openFiles, if set, limits the number of open table files.
	openFiles int
}

// An engineSpec describes an engine that can be benchmarked.
type engineSpec struct {
	name string
	open func(config) (engine, error)
	// logSuffixes identifies the files that do not count as table space: write-ahead logs and files that reserve
	// disk space.
	logSuffixes []string
	canScan     bool // whether the engine implements scanner
	// extra is set for engines that run only if -engines names them.
	extra bool
}

// ourEngine is the engine that the others are compared with.
const ourEngine = "kvstore"

// engineSpecs lists the available engines. Pebble takes a minute to compile, so it is added only with the build tag
// "peers".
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
	return engineSpec{}, fmt.Errorf("no engine %q; there are %s (Pebble needs a build with -tags peers)",
		name, strings.Join(engineNames(), ", "))
}

// selectEngines returns the engines in a comma-separated list, or the default engines if the list is empty.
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

// noopEngine does nothing, so its results show the overhead of the benchmark itself. Every read returns an empty
// value, so it cannot pass -verify.
type noopEngine struct{}

func openNoop(config) (engine, error) { return noopEngine{}, nil }

func (noopEngine) get(dst, _ []byte) ([]byte, bool, error) { return dst, true, nil }
func (noopEngine) put(_, _ []byte) error                   { return nil }
func (noopEngine) delete([]byte) error                     { return nil }
func (noopEngine) flush() error                            { return nil }
func (noopEngine) close() error                            { return nil }

// errNoScan is returned when a workload needs range scans and the engine does not support them.
var errNoScan = errors.New("not applicable: the engine cannot scan a range of keys")
