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
	// partitions of less than leastBlockBytes go as records.
	basePageBytes, leastBlockBytes = 512 << 10, 48 << 10
	// pageLooks is how many records the scan for one page may pass.
	pageLooks = 4096
)

// A scanner reads partitions of the engine into an upload.
type scanner struct {
	*archive.Writer
	store      *store.Store
	blockBytes int // the most that a page gets
	blocks     []byte
}

// scan makes one upload of the first partitions of a task, and tells which it has.
func (u *maintenance) scan(ctx context.Context, place *store.Place, c task) (ring.Set, error) {
	s := scanner{Writer: u.archiver.Remote.NewWriter(ctx, u.archiver.name(c.kind, u.audited.stream, u.archiver.collector.now())), store: u.archiver.store}
	defer s.Abandon()
	step := u.uploads.Next()
	began := run.Now()
	end := u.archiver.tails.end.Load()
	done, err := u.upload(ctx, &s, place, c, uploadLimit(step))
	if err != nil {
		u.shrinkUploads(s.Bytes)
		return nil, err
	}
	if s.Bytes >= uploadLimit(step) {
		u.uploads.Answered(step, run.Since(began), uploadTime)
	}
	if c.gap != nil && end.stream == u.audited.stream {
		u.bridges.note(c.held, done, bridge{from: c.gap, into: end, through: s.Through})
	}
	return done, nil
}

func uploadLimit(step pace.Step) int64 {
	_, size := step.Shape(1, uploadBytes, 0)
	return int64(size)
}

// shrinkUploads has the next uploads end at half the size at which one has failed. Otherwise none would ever end
// that takes longer than the time between two bursts, or two outages.
func (u *maintenance) shrinkUploads(failedAt int64) {
	for step := u.uploads.Next(); failedAt > 0 && uploadLimit(step) > failedAt/2 && !step.IsLast(); step = u.uploads.Next() {
		u.uploads.TimedOut(step)
	}
}

// upload fills and finishes the upload of s. It takes no further partition once it has so many bytes.
func (u *maintenance) upload(ctx context.Context, s *scanner, place *store.Place, c task, limit int64) (ring.Set, error) {
	s.Epoch, s.Rest, s.ReadBack = place.Number, u.rest(ctx, c.job), true
	if u.archiver.store.Engine().Metrics().TableBytes >= leastBlockBytes*uint64(place.Held.Len()) {
		s.blockBytes = basePageBytes
	}
	if c.gap != nil {
		s.GapStream = c.gap.Stream
		s.GapFrom = c.gap.Through
	}
	done := place.Ring.NewSet()
	began := u.archiver.store.Moment(0)
	for p := range c.partitions.All() {
		if s.Bytes >= limit {
			break
		}
		if err := s.partition(place, p, c.gap); err != nil {
			return nil, err
		}
		done.Add(p)
	}
	if u.archiver.store.Moment(0) != began || done.Overlaps(u.archiver.store.Damage.Incomplete()) || (c.gap != nil && u.archiver.store.Hold.Point() != c.held) {
		return nil, errInterrupted
	}
	s.Through, s.Clock = u.archiver.collector.now(), u.archiver.store.Clock.Last()
	if _, err := s.Finish(); err != nil {
		return nil, err
	}
	u.archiver.tails.scanned.Store(s.Through)
	u.archiver.life.Logger.Debug("kvstore: archived", "kind", c.kind, "partitions", done.Len(), "bytes", s.Bytes)
	return done, nil
}

func (s *scanner) partition(place *store.Place, p int, gap *store.HoldPoint) error {
	horizon := s.store.Horizons.At(p).Recorded
	if gap != nil {
		horizon = gap.Horizons[p]
	}
	lo, hi := place.Tokens(p)
	end := s.store.BeginScan(lo, hi)
	for lo <= hi {
		page, err := s.page(lo, hi, horizon)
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

// page reads from the token lo on, and gives the blocks and the range that it has read.
func (s *scanner) page(lo, hi, horizon uint64) (page lsm.Blocks, err error) {
	if s.Kind == archive.Patch {
		page.Hi, err = s.records(s.store.Engine().ScanAbove(lo, hi, store.HorizonDot(horizon)), horizon, hi)
		return page, err
	}
	want := lsm.Blocks{Lo: lo, Hi: hi, Floor: store.HorizonDot(math.MaxUint64), Encoded: s.blocks[:0]}
	err = s.store.Engine().Export(want, s.blockBytes, func(got lsm.Blocks, rest iter.Seq2[lsm.Record, error]) (err error) {
		page = got
		s.blocks = got.Encoded
		page.Hi, err = s.records(rest, 0, got.Hi)
		return err
	})
	return page, err
}

// records adds those of a scan that are above the horizon, and gives the token up to which it has come.
func (s *scanner) records(scan iter.Seq2[lsm.Record, error], horizon, hi uint64) (uint64, error) {
	limit := archive.PageBytes
	looks := pageLooks
	last := uint64(0)
	if len(s.blocks) > 0 { // a page that ends before its blocks do has stored the rest of them in vain
		limit = 8 * basePageBytes
		looks = math.MaxInt
	}
	for rec, err := range scan {
		if err == nil && rec.Token != last && (s.Pending() >= limit || looks <= 0) {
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
		looks = looks - 1
		last = rec.Token
	}
	return hi, nil
}
