package lsm

import (
	"math"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/vclock"
)

// This file counts the keys of a small tree, in which a few overwrites would multiply an estimate. The count must not
// wait for a disk, because a node reports it in its status. The tables of such a tree therefore keep a summary of each
// record in memory.

const (
	// maxCountedRecords is the number of records, in tables and memtables, up to which keys are counted.
	maxCountedRecords = 1000
	// maxSummarizedBytes limits how much Open reads to summarize the tables.
	maxSummarizedBytes = 64 << 10
)

// A keyID identifies a key without holding on to its bytes.
type keyID struct{ token, hash uint64 }

// A recordSummary holds what countKeys needs to know about a record.
type recordSummary struct {
	key keyID
	dot vclock.Dot
	// liveUntil is the time, in Unix milliseconds, from which the record has no user value.
	liveUntil int64
}

func summarizeRecord(r *Record) recordSummary {
	s := recordSummary{key: keyID{r.Token, xxhash.Sum64(r.Key)}, dot: r.Max, liveUntil: math.MaxInt64}
	if r.Token >= FirstSystemToken || r.Kind == Tombstone {
		s.liveUntil = math.MinInt64
	} else if expiry, ends := lastExpiryTime(r); ends {
		s.liveUntil = expiry
	}
	return s
}

// summarizeIfSmall adds r to the current table's summaries, unless the output or the tree is too large to be counted.
func (o *runWriter) summarizeIfSmall(r *Record) {
	o.records++
	if o.records > maxCountedRecords {
		o.current.summaries = nil
	} else if v := o.t.version.Load(); v != nil && v.records <= maxCountedRecords {
		o.current.summaries = append(o.current.summaries, summarizeRecord(r))
	}
}

// loadSummaries summarizes the tables that Open has found, if the tree is small. It ignores errors, which the reads
// that need the table report.
func (t *Tree) loadSummaries(tables []*tableFile) {
	var records, bytes uint64
	for _, f := range tables {
		records += f.Count
		bytes += f.Bytes
		if f.Cold || records > maxCountedRecords || bytes > maxSummarizedBytes {
			return
		}
	}
	for _, f := range tables {
		_ = visitTableFrom(t.o.FS, t.tableName(&f.Table), f.Meta, 0, func(r *Record) {
			f.summaries = append(f.summaries, summarizeRecord(r))
		})
	}
}

// canCountKeys reports whether v is small, and the summaries describe exactly the records of its tables.
func (v *version) canCountKeys() bool {
	records := v.records
	for _, m := range v.mems {
		records += uint64(m.Count())
	}
	if records > maxCountedRecords {
		return false
	}
	for f := range v.tables() {
		if uint64(len(f.summaries)) != f.Count || len(v.dropped[f.ID]) > 0 {
			return false
		}
	}
	return true
}

// countKeys returns the number of user keys whose newest record is live at the given time. It does not merge causal
// records, so it may miss a key that was written and deleted concurrently.
func (v *version) countKeys(nowMillis int64) (keys int64) {
	newest := map[keyID]recordSummary{}
	add := func(s recordSummary) {
		if known, ok := newest[s.key]; !ok || known.dot.Less(s.dot) {
			newest[s.key] = s
		}
	}
	for _, c := range v.newMemtableCursors(0, FirstSystemToken-1) {
		for c.Next() {
			add(summarizeRecord(c.Record()))
		}
		c.Close()
	}
	for f := range v.tables() {
		for _, s := range f.summaries {
			add(s)
		}
	}
	for _, s := range newest {
		if s.liveUntil > nowMillis {
			keys++
		}
	}
	return keys
}
