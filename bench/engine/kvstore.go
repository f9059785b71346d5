package main

import (
	"time"

	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// kvstoreEngine adapts package lsm with its default options. In unsynced mode, the WAL is written immediately and
// synced every second. That is a stronger guarantee than in most other engines, which sync at the end of a segment
// or never.
type kvstoreEngine struct{ t *lsm.Tree }

func openKvstore(c config) (engine, error) {
	o := &lsm.Options{MemtableBytes: c.memtableBytes, CacheBytes: c.cacheBytes}
	if c.memoryBytes > 0 {
		o = &lsm.Options{MemoryBytes: c.memoryBytes}
	}
	o.MaxOpenFiles = c.openFiles
	if !c.synced {
		o.Sync = lsm.SyncEvery(time.Second)
	}
	t, err := lsm.Open(c.dir, o)
	if err != nil {
		return nil, err
	}
	return kvstoreEngine{t}, nil
}

func (e kvstoreEngine) get(dst, key []byte) ([]byte, bool, error) { return e.t.AppendGet(dst, key) }
func (e kvstoreEngine) put(key, value []byte) error               { return e.t.Put(key, value) }
func (e kvstoreEngine) delete(key []byte) error                   { return e.t.Delete(key) }
func (e kvstoreEngine) flush() error                              { return e.t.Flush() }
func (e kvstoreEngine) memoryBudget() int64                       { return e.t.Metrics().MemoryBudget }
func (e kvstoreEngine) close() error                              { return e.t.Close() }

// grow writes the keys in unsorted batches. It does not force a full compaction, so the tree keeps the upper-level
// runs that a real workload would leave.
func (e kvstoreEngine) grow(from, to uint64, valueBytes int) error {
	batch := make([]lsm.Record, 256)
	for i := range batch {
		batch[i] = lsm.Record{Kind: lsm.Value, Key: make([]byte, keyBytes), Value: make([]byte, valueBytes)}
	}
	clock := vclock.NewClock(time.Now, time.Minute, 0)
	for from < to {
		batch = batch[:min(uint64(len(batch)), to-from)]
		for i := range batch {
			r := &batch[i]
			encodeKey(r.Key, from)
			generateValue(r.Value, from, 0)
			stamp, err := clock.Next(0)
			if err != nil {
				return err
			}
			r.Token = lsm.Token(r.Key)
			r.Max = vclock.Dot{Stamp: stamp, Actor: lsm.LocalActor}
			r.Min = r.Max
			from++
		}
		if err := e.t.Apply(batch); err != nil {
			return err
		}
	}
	if err := e.t.Flush(); err != nil {
		return err
	}
	for range time.Tick(50 * time.Millisecond) {
		if e.t.Metrics().DebtBytes == 0 {
			break
		}
	}
	return nil
}

func (e kvstoreEngine) shape() treeShape {
	m := e.t.Metrics()
	s := treeShape{Tables: m.Tables, OpenTables: m.OpenTables, Runs: m.MaxRuns, RawBytes: m.TableRawBytes,
		Metadata: m.MetadataBytes, Outlines: m.OutlineBytes, Compacted: m.CompactedBytes}
	for _, l := range m.Levels {
		if l.Level != lsm.MaxLevel {
			s.Upper += float64(l.Records) / float64(m.Records)
		}
	}
	return s
}
