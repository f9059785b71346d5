package archive

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// readAheadBytes is a reader's total prefetch budget for log segments. Base backups have a separate budget of the
// same size.
const readAheadBytes = 8 << 20

// cursorBytes is about how much memory a reader needs for each upload that it merges: a decoded page, a prefetched
// page and a goroutine.
const cursorBytes = 2*PageBytes + 10<<10

// A RecordSink receives the records read from an archive, including tombstones, in scan order. It must not retain their
// memory.
type RecordSink struct {
	Record func(*replica.KeyRecord) error
	// Blocks, if not nil, receives the table blocks of base backups without decoding. The sink must then merge them
	// with the records passed to Record.
	Blocks func(lsm.Blocks) error
}

// A Reader reads archived records, one token range at a time and in ascending order. It must be closed, and cannot
// be used after an error.
type Reader struct {
	*pagePrefetcher
	view    *PointInTimeView
	wanted  TokenRangeFilter
	cursors map[*Upload]*cursor

	sink    RecordSink
	horizon uint64
	// blocks holds the SSTable blocks in the part of the base backup that is being read. The sink has already
	// received them. They are kept so that dropResurrectedSiblings can look up a key's record.
	blocks lsm.Blocks
	// blockRecords caches the decoded contents of the blocks field, by key. It is nil until a record is needed.
	blockRecords map[string]replica.Record
	sorter       RecordBuffer
	token        uint64
	// keys holds the keys that hash to the current token.
	keys []keyVersions
}

// keyVersions accumulates the archived records of one key. The base backup's record is kept apart from the later
// records until Reader.flushMergedRecordsToSink merges them.
type keyVersions struct {
	all  replica.KeyRecord
	base replica.Record
}

// NewReader returns a Reader that prefetches the pages accepted by the given filter. It cannot read any other
// pages.
func (v *PointInTimeView) NewReader(ctx context.Context, wanted TokenRangeFilter) *Reader {
	return &Reader{pagePrefetcher: v.catalog.remote.newPagePrefetcher(ctx), view: v, wanted: wanted, cursors: map[*Upload]*cursor{}}
}

// EstimateReaderBytes returns about how much memory one Reader needs for the log segments and incremental backups
// that it merges. It looks at only a sample of the partitions, since neighbouring partitions mostly need the same
// uploads.
func (v *PointInTimeView) EstimateReaderBytes() int64 {
	const samples = 64
	uploads := map[*Upload]bool{}
	for i := range uint64(samples) {
		for _, s := range v.planRead(store.LastToken / samples * i).sources {
			uploads[s.Upload] = true
		}
	}
	return int64(len(uploads)) * cursorBytes
}

// Read passes the keys with tokens from lo to hi to the sink.
func (r *Reader) Read(lo, hi uint64, sink RecordSink) error {
	r.sink = sink
	hi = min(hi, store.LastToken)
	for lo <= hi {
		plan := r.view.planRead(lo)
		if err := r.executeReadPlan(&plan, lo, min(hi, plan.hi)); err != nil {
			return err
		}
		lo = min(hi, plan.hi) + 1
		for u, c := range r.cursors {
			if u.Kind == BaseBackup && u.lastToken() < lo {
				c.close()
				delete(r.cursors, u)
			}
		}
	}
	return nil
}

func (r *Reader) cursorForUpload(u *Upload, cursorCount int) *cursor {
	if r.cursors[u] == nil {
		r.cursors[u] = r.openCursor(u, r.view.catalog.unreadableTokenRanges(u).filterOutLostRanges(r.wanted), readAheadBytes/2/cursorCount)
	}
	return r.cursors[u]
}

func (r *Reader) executeReadPlan(p *readPlan, lo, hi uint64) error {
	var segments []*cursor
	for _, s := range p.sources {
		c := r.cursorForUpload(s.Upload, len(p.sources))
		c.cutoff = s.cutoff
		segments = append(segments, c)
	}
	r.horizon = p.horizon
	for lo <= hi {
		cursors := segments
		last := hi
		r.blocks = lsm.Blocks{}
		r.blockRecords = nil
		if p.base != nil && p.base.lastToken() >= lo {
			base := r.cursorForUpload(p.base, max(r.view.memberCount(), 2))
			if err := r.seekBaseBackupPage(base, lo); err != nil {
				return err
			}
			if !base.done && base.lo <= hi {
				cursors = append(segments, base)
				last = min(hi, base.hi)
				r.blocks = lsm.Blocks{Lo: max(lo, base.lo), Hi: last, Floor: store.HorizonDot(math.MaxUint64), Encoded: base.blocks}
			}
		}
		if len(r.blocks.Encoded) > 0 {
			if err := r.sink.Blocks(r.blocks); err != nil {
				return err
			}
		}
		if err := mergeCursors(cursors, lo, last, r.mergeRecord); err != nil {
			return err
		}
		if err := r.flushMergedRecordsToSink(); err != nil {
			return err
		}
		lo = last + 1
	}
	return nil
}

// seekBaseBackupPage moves a base backup's cursor to the first page that ends at or after token. A page may hold
// raw SSTable blocks. If r.sink accepts only records, the blocks are decoded and merged with the page's other
// records.
func (r *Reader) seekBaseBackupPage(c *cursor, token uint64) error {
	if c.done || (c.size > 0 && c.hi >= token) {
		return nil
	}
	if err := c.next(token); err != nil {
		return err
	}
	c.rest = c.records
	c.record = record{}
	if r.sink.Blocks != nil || len(c.blocks) == 0 {
		return nil
	}
	r.sorter.Reset()
	for rec, err := range (lsm.Blocks{Lo: c.lo, Hi: c.hi, Encoded: c.blocks}).Records() {
		if err != nil {
			return c.corruptionError()
		}
		r.sorter.Add(&rec, 0)
	}
	err := mergeCursors([]*cursor{c}, 0, store.LastToken, func(c *cursor) error {
		rec, err := store.ToLSMRecord(&c.KeyRecord)
		if err != nil {
			return c.corruptionError()
		}
		r.sorter.Add(&rec, 0)
		return nil
	})
	c.records = c.records[:0]
	for _, encoded := range r.sorter.yieldInTokenOrder {
		c.records = append(c.records, encoded...)
	}
	c.rest = c.records
	c.record = record{}
	c.blocks = nil
	return err
}

// mergeRecord merges the cursor's record into the versions of its key. When replaying on top of a base backup, it
// skips:
//   - Records that were logged after the restore time.
//   - Records at or below the backup's tombstone GC horizon. The backup already reflects them, and replaying one
//     could resurrect a deleted key.
func (r *Reader) mergeRecord(c *cursor) error {
	inBase := c.upload.Kind == BaseBackup
	if !inBase && (c.Dot.Stamp <= r.horizon || TimestampToMillis(c.Dot.Stamp)+c.lag > c.cutoff) {
		return nil
	}
	if c.token != r.token {
		if err := r.flushMergedRecordsToSink(); err != nil {
			return err
		}
		r.token = c.token
	}
	if c.Causal {
		// Validate the record now, while its source object is known and can be named in the error.
		if _, err := store.OldestSiblingTimestamp(&c.KeyRecord); err != nil {
			return c.corruptionError()
		}
	}
	k := r.findOrAddKeyVersions(c.Key)
	sum := &k.all.Record
	if inBase {
		sum = &k.base
	}
	if err := mergeInto(sum, &c.Record); err != nil {
		return c.corruptionError()
	}
	return nil
}

// findOrAddKeyVersions returns the entry of r.keys that collects the archived records of key, adding it if
// necessary. A new entry reuses the memory of an earlier one.
func (r *Reader) findOrAddKeyVersions(key []byte) *keyVersions {
	for i := range r.keys {
		if bytes.Equal(r.keys[i].all.Key, key) {
			return &r.keys[i]
		}
	}
	r.keys = slices.Grow(r.keys, 1)[:len(r.keys)+1]
	k := &r.keys[len(r.keys)-1]
	k.all.Key = append(k.all.Key[:0], key...)
	k.all.Record = replica.Record{Value: k.all.Value[:0]}
	k.base = replica.Record{Value: k.base.Value[:0]}
	return k
}

// mergeInto merges r into dst, and copies the resulting value into dst's buffer. Most records are duplicates from
// other replicas, and are skipped without copying.
func mergeInto(dst, r *replica.Record) error {
	if !r.Found() || (dst.Dot == r.Dot && dst.Deadline == r.Deadline && dst.Same(*r)) {
		return nil
	}
	joined, err := replica.Join(*dst, *r)
	joined.Value = append(dst.Value[:0], joined.Value...)
	*dst = joined
	return err
}

// flushMergedRecordsToSink merges the records collected for each key in r.keys, and passes one record per key to the sink.
// It then empties r.keys.
func (r *Reader) flushMergedRecordsToSink() error {
	if len(r.keys) > 1 {
		slices.SortFunc(r.keys, func(a, b keyVersions) int { return bytes.Compare(a.all.Key, b.all.Key) })
	}
	for i := range r.keys {
		k := &r.keys[i]
		hasReplayedRecord := k.all.Found()
		if !hasReplayedRecord {
			k.all.Record, k.base = k.base, k.all.Record
		} else if err := mergeInto(&k.all.Record, &k.base); err != nil {
			return errors.Join(errs.Corrupt, err)
		}
		if hasReplayedRecord && k.all.Causal {
			if err := r.dropResurrectedSiblings(k); err != nil {
				return err
			}
		}
		if err := r.sink.Record(&k.all); err != nil {
			return err
		}
	}
	r.keys = r.keys[:0]
	return nil
}

// dropResurrectedSiblings keeps deleted values from reappearing (invariant I5). A record from the log may still carry
// an old sibling value. If the base backup shows that the sibling was deleted and its tombstone purged, the sibling
// is removed.
func (r *Reader) dropResurrectedSiblings(k *keyVersions) error {
	if lowest, err := store.OldestSiblingTimestamp(&k.all); err != nil {
		return errors.Join(errs.Corrupt, err)
	} else if lowest > r.horizon {
		return nil
	}
	if r.blockRecords == nil {
		r.blockRecords = map[string]replica.Record{}
		for rec, err := range r.blocks.Records() {
			sum := r.blockRecords[string(rec.Key)]
			err = errors.Join(err, mergeInto(&sum, new(store.ToReplicaRecord(rec))))
			if err != nil {
				return err
			}
			r.blockRecords[string(rec.Key)] = sum
		}
	}
	base, err := replica.Join(k.base, r.blockRecords[string(k.all.Key)])
	if err != nil {
		return err
	}
	deletes, purged, err := replica.Forgotten(k.all.Record, base, store.HorizonDot(r.horizon))
	if !purged {
		return err
	}
	return mergeInto(&k.all.Record, &deletes)
}
