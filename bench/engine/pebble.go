//go:build peers

package main

import (
	"context"
	"errors"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func init() {
	engineSpecs = slices.Insert(engineSpecs, 1,
		engineSpec{name: "pebble", open: openPebble, canScan: true, logSuffixes: []string{".log"}},
		engineSpec{name: "pebble-blobs", open: openPebbleBlobs, canScan: true, logSuffixes: []string{".log"}, extra: true})
}

// pebbleEngine adapts Pebble with the settings of its own benchmark (cmd/pebble) and of CockroachDB: the newest
// format, up to four memtables of 64 MiB, compaction at two L0 sublevels, almost no write stalls, and Bloom filters
// with 10 bits per key.
//
// Three settings differ, to favour point reads and absent keys: blocks have the default 4 KiB instead of 32 KiB,
// all levels have filters, and one compaction may run per CPU.
type pebbleEngine struct {
	db    *pebble.DB
	write *pebble.WriteOptions
	dir   string
	o     *pebble.Options
}

func openPebble(c config) (engine, error) { return openPebbleWith(c, false) }

// openPebbleBlobs opens Pebble with value separation for values of 512 bytes or more. The feature is experimental
// and off by default, but Pebble's own benchmark enables it.
func openPebbleBlobs(c config) (engine, error) { return openPebbleWith(c, true) }

func openPebbleWith(c config, blobs bool) (engine, error) {
	o := &pebble.Options{
		CacheSize:                   c.cacheBytes,
		FormatMajorVersion:          pebble.FormatNewest,
		L0CompactionThreshold:       2,
		L0StopWritesThreshold:       1000,
		LBaseMaxBytes:               64 << 20,
		MaxOpenFiles:                16384,
		MemTableSize:                uint64(c.memtableBytes),
		MemTableStopWritesThreshold: 4,
		CompactionConcurrencyRange:  func() (int, int) { return 1, max(2, runtime.NumCPU()) },
		Logger:                      silentPebble{},
	}
	if c.memoryBytes > 0 {
		// Pebble charges its memtables to the cache, so the cache gets the whole budget.
		o.CacheSize = c.memoryBytes
		o.MemTableSize = uint64(c.memoryBytes / 16)
	}
	if c.openFiles > 0 {
		o.MaxOpenFiles = c.openFiles
	}
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	if blobs {
		o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
			return pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: 512, MaxBlobReferenceDepth: 10,
				RewriteMinimumAge: 5 * time.Minute, TargetGarbageRatio: 0.2}
		}
	}
	db, err := pebble.Open(c.dir, o)
	if err != nil {
		return nil, err
	}
	e := &pebbleEngine{db, pebble.NoSync, c.dir, o}
	if c.synced {
		e.write = pebble.Sync
	}
	return e, nil
}

func (e *pebbleEngine) get(dst, key []byte) ([]byte, bool, error) {
	value, closer, err := e.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return dst, false, nil
	}
	if err != nil {
		return dst, false, err
	}
	dst = append(dst, value...)
	return dst, true, closer.Close()
}

func (e *pebbleEngine) put(key, value []byte) error { return e.db.Set(key, value, e.write) }
func (e *pebbleEngine) delete(key []byte) error     { return e.db.Delete(key, e.write) }
func (e *pebbleEngine) flush() error                { return e.db.Flush() }
func (e *pebbleEngine) close() error                { return e.db.Close() }

func (e *pebbleEngine) scan(from []byte, n int, visit func(key, value []byte)) error {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: from})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && n > 0; ok, n = it.Next(), n-1 {
		value, err := it.ValueAndErr()
		if err != nil {
			return errors.Join(err, it.Close())
		}
		visit(it.Key(), value)
	}
	return it.Close()
}

// pebbleTableBytes is the size of Pebble's bottom-level tables in a store of a few gigabytes.
const pebbleTableBytes = 16 << 20

// grow replaces all data with one sorted run in the bottom level, as after a full compaction. That is the best
// layout for gets, and better than any that Pebble reaches under writes.
func (e *pebbleEngine) grow(from, to uint64, valueBytes int) error {
	if from > 0 {
		if err := e.db.Excise(context.Background(), pebble.KeyRange{Start: []byte("0"), End: []byte("g")}); err != nil {
			return err
		}
	}
	o := e.o.Clone()
	o.EnsureDefaults()
	path := filepath.Join(e.dir, "next")
	key := make([]byte, keyBytes)
	value := make([]byte, valueBytes)
	for numbers := inKeyOrder(to); len(numbers) > 0; {
		f, err := vfs.Default.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return err
		}
		w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), o.MakeWriterOptions(len(o.Levels)-1, e.db.TableFormat()))
		for ; err == nil && len(numbers) > 0 && w.Raw().EstimatedSize() < pebbleTableBytes; numbers = numbers[1:] {
			encodeKey(key, numbers[0])
			generateValue(value, numbers[0], 0)
			err = w.Set(key, value)
		}
		if err := errors.Join(err, w.Close()); err != nil {
			return err
		}
		if err := e.db.Ingest(context.Background(), []string{path}); err != nil {
			return err
		}
	}
	return nil
}

// silentPebble is a Pebble logger that discards all messages except fatal errors.
type silentPebble struct{}

func (silentPebble) Infof(string, ...any)              {}
func (silentPebble) Errorf(string, ...any)             {}
func (silentPebble) Fatalf(format string, args ...any) { pebble.DefaultLogger.Fatalf(format, args...) }

// unmix is the inverse of mix.
func unmix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0x9cb4b2f8129337db
	x ^= x >> 33
	x *= 0x4f74430c22a54005
	return x ^ x>>33
}

// inKeyOrder returns the numbers below n, sorted by their keys.
func inKeyOrder(n uint64) []uint64 {
	all := make([]uint64, n)
	for i := range all {
		all[i] = mix(uint64(i) + keyOffset)
	}
	slices.Sort(all)
	for i := range all {
		all[i] = unmix(all[i]) - keyOffset
	}
	return all
}
