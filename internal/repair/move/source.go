package move

import (
	"iter"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// maxConcurrentPageReads bounds the scans for pages. Each holds a record of every run.
const maxConcurrentPageReads = 4

// pageBuffers hold a page while it is sent; the transport copies it.
type pageBuffers struct{ records, blocks []byte }

var pageBufferPool = sync.Pool{New: func() any { return new(pageBuffers) }}

func (m *Mover) servePull(r cluster.Request) {
	q, err := replica.DecodePull(r.Body)
	v := r.Admit(err, q.To, q.Epoch, q.Stamp)
	if v == nil {
		return
	}
	buf := pageBufferPool.Get().(*pageBuffers)
	head, body, err := m.readPage(v, &q, buf, r.Deadline)
	if cap(buf.records) <= 2*pageBytes {
		defer pageBufferPool.Put(buf)
	}
	if err != nil {
		r.Answer(errs.Status(err))
		return
	}
	if v.Moving(v.Ring.Partition(q.Lo)) {
		m.Counts.BytesOut.Add(uint64(len(buf.records) + len(buf.blocks)))
	}
	r.Reply(head, body)
}

// readPage answers a Pull with the two parts of a Pulled. This node has entered the asker's epoch,
// so the page has all that it ever acknowledged without the new owners, or with a lost directory.
func (m *Mover) readPage(v *cluster.View, q *replica.Pull, buf *pageBuffers, deadline time.Time) (head, body []byte, err error) {
	if err := m.reading.LockBefore(m.life.Context(), deadline); err != nil {
		return nil, nil, err
	}
	defer m.reading.Unlock()
	p := v.Ring.Partition(q.Lo)
	end := m.store.BeginScan(q.Lo, q.Hi)
	if err := m.admitPull(v, q, p); err != nil {
		return nil, nil, err
	}
	began := run.Now()
	page := outgoingPage{Pulled: replica.Pulled{Reply: m.store.Head(replica.OK), End: q.Hi, Horizon: m.store.Horizons.At(p)}}
	job := pacingJob(!v.Moving(p))
	size := m.pageSize(job)
	page.limit = int(min(q.Bytes, size))
	page.maxScanned = int(size / bytesPerScannedRecord)
	page.deadline = deadline
	page.records = buf.records[:0]
	page.Blocks = buf.blocks[:0]
	withBlocks := q.Blocks && q.Above == 0
	if withBlocks {
		// The horizon proves that all owners have what is in the blocks. Records are larger on their way.
		want := lsm.Blocks{Lo: q.Lo, Hi: q.Hi, Floor: store.HorizonDot(page.Horizon.Recorded), Encoded: page.Blocks}
		err = m.store.Engine().Export(want, page.limit*2/3, func(got lsm.Blocks, rest iter.Seq2[lsm.Record, error]) error {
			page.Blocks = got.Encoded
			page.End = got.Hi
			return m.readRecords(q, rest, &page)
		})
	}
	// The largest record needs a whole frame.
	tooLarge := len(page.Blocks) > 0 && len(page.Blocks)+len(page.records) > store.MaxRecordBytes
	if !withBlocks || tooLarge {
		page.End = q.Hi
		page.Blocks = page.Blocks[:0]
		page.records = page.records[:0]
		page.count = 0
		err = m.readRecords(q, m.store.Engine().ScanAbove(q.Lo, q.Hi, store.HorizonDot(q.Above)), &page)
	}
	buf.records = page.records
	buf.blocks = page.Blocks
	if err != nil {
		return nil, nil, err
	}
	if m.store.Horizons.At(p).Recorded > page.Horizon.Recorded { // it may have purged more than it tells
		return nil, nil, errs.Overloaded
	}
	page.Pause = m.store.Throttle.Rest(job, run.Since(began))
	head = page.AppendHead(nil, page.count)
	if len(page.Blocks) == 0 {
		return head, page.records, end()
	}
	return page.AppendBlocksHead(append(head, page.records...)), page.Blocks, end()
}

// An outgoingPage page is one that is being read.
type outgoingPage struct {
	replica.Pulled
	records    []byte // encoded
	count      int
	limit      int // for the bytes of records and blocks
	maxScanned int // how many records its scan may pass

	deadline time.Time // of the request
}

// readRecords adds those records of a scan that the asker needs. If the page is full first, it ends earlier. So it does
// after a quarter of the time that is left at its first record, since on a slow disk a full one would never arrive.
func (m *Mover) readRecords(q *replica.Pull, scan iter.Seq2[lsm.Record, error], page *outgoingPage) error {
	scansLeft := page.maxScanned
	last := uint64(0)
	var until time.Time
	for rec, err := range scan {
		if until.IsZero() {
			until = run.Now().Add(-run.Since(page.deadline) / 4)
		}
		r := replica.KeyRecord{Key: rec.Key, Record: store.Record(rec)}
		mayHaveSkippedSiblings := r.Causal && q.Above > 0 && r.Dot.Stamp > q.Above
		if err == nil && mayHaveSkippedSiblings {
			var whole store.Copy
			whole, err = m.store.Read(rec.Key)
			r.Record = whole.Record
		}
		if err != nil {
			return err
		}
		full := page.count > 0 && len(page.Blocks)+len(page.records)+r.Size() > page.limit
		late := scansLeft < page.maxScanned && run.Since(until) > 0
		if rec.Token != last && (scansLeft <= 0 || full || late) {
			page.End = rec.Token - 1
			return nil
		}
		scansLeft = scansLeft - 1
		last = rec.Token
		askerLacks := r.Dot.Stamp > q.Above && !q.Has(rec.Token, &r)
		if askerLacks && (!r.Tombstone || defences.PullDeletes) {
			if q.Largest > 0 && uint64(r.Size()) > q.Largest {
				return errs.Overloaded
			}
			page.records = replica.AppendPulled(page.records, &r)
			page.count++
		}
	}
	return nil
}

func (m *Mover) admitPull(v *cluster.View, q *replica.Pull, p int) error {
	switch _, hi := v.Tokens(p); {
	case q.Hi > hi:
		return errs.Invalid
	case q.Epoch < v.Ring.Changed(p):
		return errs.Stale
	case !v.Owned.Has(p) && (!v.Held.Has(p) || q.Promise > 0):
		return errs.NotOwner
	case !v.Owned.Has(p) && m.store.Moves.Pending(v.Place).Has(p): // see localRelaySource
		return errs.Overloaded
	case !m.cluster.Trusted():
		return errs.NotReady
	case m.store.Damage.Incomplete().Has(p):
		return errs.Damaged
	case q.Promise > m.store.Clock.In(0):
		return errs.ClockSkew
	case q.Promise > min(m.closedStamp.Load(), m.store.Horizons.At(p).Promised):
		// As in a heal: else a write could count the asker's lost copy and, after the pull, this one.
		if _, err := m.store.Horizons.CloseUpTo(v.Owned.Intersect(v.InMove), q.Promise); err != nil {
			return err
		}
		m.closedStamp.Store(q.Promise)
	}
	return nil
}
