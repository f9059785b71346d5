package archiver

import (
	"context"
	"iter"
	"math"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/ring"
)

const (
	// uploadBytes is the size from which a base or patch takes no further partition, so that an error costs little.
	// It shrinks while uploads are interrupted, and grows again while they take a small part of uploadTime.
	uploadBytes, uploadTime = 256 << 20, 10 * time.Second
	// basePageBytes is the size of a base's pages. The blocks at both ends of a page are stored twice, so
	// partitions of less than minBytesForBlocks go as records.
	basePageBytes, minBytesForBlocks = 512 << 10, 48 << 10
	// maxRecordsScannedPerPage is how many records the scan for one page may pass.
	maxRecordsScannedPerPage = 4096
)

// A partitionScanner reads partitions of the engine into an upload.
type partitionScanner struct {
	*archive.Writer
	store      *store.Store
	blockBytes int // the most that a page gets
	blocks     []byte
}

// runUploadTask makes one upload of the first partitions of a task, and tells which it has.
func (m *maintenance) runUploadTask(ctx context.Context, place *store.Place, c uploadTask) (ring.Set, error) {
	s := partitionScanner{Writer: m.archiver.Remote.NewWriter(ctx, m.archiver.newUploadName(c.kind, m.audited.stream, m.archiver.collector.now())), store: m.archiver.store}
	defer s.Abandon()
	step := m.uploads.Next()
	began := run.Now()
	end := m.archiver.tails.end.Load()
	done, err := m.uploadPartitions(ctx, &s, place, c, uploadLimit(step))
	if err != nil {
		m.shrinkUploads(s.Bytes)
		return nil, err
	}
	if s.Bytes >= uploadLimit(step) {
		m.uploads.Answered(step, run.Since(began), uploadTime)
	}
	if c.gap != nil && end.stream == m.audited.stream {
		m.bridges.recordPatch(c.held, done, gapBridge{from: c.gap, into: end, through: s.Through})
	}
	return done, nil
}

func uploadLimit(step pace.Step) int64 {
	_, size := step.Shape(1, uploadBytes, 0)
	return int64(size)
}

// shrinkUploads has the next uploads end at half the size at which one has failed. Otherwise none would ever end
// that takes longer than the time between two bursts, or two outages.
func (m *maintenance) shrinkUploads(failedAt int64) {
	for step := m.uploads.Next(); failedAt > 0 && uploadLimit(step) > failedAt/2 && !step.IsLast(); step = m.uploads.Next() {
		m.uploads.TimedOut(step)
	}
}

// uploadPartitions fills and finishes the upload of s. It takes no further partition once it has so many bytes.
func (m *maintenance) uploadPartitions(ctx context.Context, s *partitionScanner, place *store.Place, c uploadTask, limit int64) (ring.Set, error) {
	s.Epoch, s.Rest, s.ReadBack = place.Number, m.newInterruptiblePacer(ctx, c.job), true
	if m.archiver.store.Engine().Metrics().TableBytes >= minBytesForBlocks*uint64(place.Held.Len()) {
		s.blockBytes = basePageBytes
	}
	if c.gap != nil {
		s.GapStream = c.gap.Stream
		s.GapFrom = c.gap.Through
	}
	done := place.Ring.NewSet()
	began := m.archiver.store.Moment(0)
	for p := range c.partitions.All() {
		if s.Bytes >= limit {
			break
		}
		if err := s.scanPartition(place, p, c.gap); err != nil {
			return nil, err
		}
		done.Add(p)
	}
	if m.archiver.store.Moment(0) != began || done.Overlaps(m.archiver.store.Damage.Incomplete()) || (c.gap != nil && m.archiver.store.Hold.Point() != c.held) {
		return nil, errInterrupted
	}
	s.Through, s.Clock = m.archiver.collector.now(), m.archiver.store.Clock.Last()
	if _, err := s.Finish(); err != nil {
		return nil, err
	}
	m.archiver.tails.scanned.Store(s.Through)
	m.archiver.life.Logger.Debug("kvstore: archived", "kind", c.kind, "partitions", done.Len(), "bytes", s.Bytes)
	return done, nil
}

func (s *partitionScanner) scanPartition(place *store.Place, p int, gap *store.HoldPoint) error {
	horizon := s.store.Horizons.At(p).Recorded
	if gap != nil {
		horizon = gap.Horizons[p]
	}
	lo, hi := place.Tokens(p)
	end := s.store.BeginScan(lo, hi)
	for lo <= hi {
		page, err := s.scanPage(lo, hi, horizon)
		if err != nil {
			return errs.FromEngine(err)
		}
		if s.Kind == archive.Base || s.Pending() >= archive.PageBytes {
			err = s.EndPage(page)
		}
		if err == nil {
			err = s.Rest()
		}
		if err != nil {
			return err
		}
		lo = page.Hi + 1
	}
	if s.Kind == archive.Patch && gap == nil { // deletes up to there may have been purged meanwhile
		horizon = max(horizon, s.store.Horizons.At(p).Recorded)
	}
	s.Extend(p, horizon, gap != nil)
	return end()
}

// scanPage reads from the token lo on, and gives the blocks and the range that it has read.
func (s *partitionScanner) scanPage(lo, hi, horizon uint64) (page lsm.Blocks, err error) {
	if s.Kind == archive.Patch {
		page.Hi, err = s.addRecords(s.store.Engine().ScanAbove(lo, hi, store.HorizonDot(horizon)), horizon, hi)
		return page, err
	}
	want := lsm.Blocks{Lo: lo, Hi: hi, Floor: store.HorizonDot(math.MaxUint64), Encoded: s.blocks[:0]}
	err = s.store.Engine().Export(want, s.blockBytes, func(got lsm.Blocks, rest iter.Seq2[lsm.Record, error]) (err error) {
		page = got
		s.blocks = got.Encoded
		page.Hi, err = s.addRecords(rest, 0, got.Hi)
		return err
	})
	return page, err
}

// addRecords adds those of a scan that are above the horizon, and gives the token up to which it has come.
func (s *partitionScanner) addRecords(scan iter.Seq2[lsm.Record, error], horizon, hi uint64) (uint64, error) {
	limit := archive.PageBytes
	recordsLeft := maxRecordsScannedPerPage
	last := uint64(0)
	if len(s.blocks) > 0 { // a page that ends before its blocks do has stored the rest of them in vain
		limit = 8 * basePageBytes
		recordsLeft = math.MaxInt
	}
	for rec, err := range scan {
		if err == nil && rec.Token != last && (s.Pending() >= limit || recordsLeft <= 0) {
			return rec.Token - 1, nil
		}
		if err == nil && rec.Kind == lsm.Causal && horizon > 0 && rec.Max.Stamp > horizon { // it may have siblings in tables that were skipped
			rec, err = s.store.ReadWhole(rec)
		}
		if err != nil {
			return 0, err
		}
		if rec.Max.Stamp > horizon {
			s.Add(&rec)
		}
		recordsLeft = recordsLeft - 1
		last = rec.Token
	}
	return hi, nil
}
