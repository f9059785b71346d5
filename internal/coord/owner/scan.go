package owner

import (
	"bytes"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// What one page of a scan holds, and looks at, at most.
const (
	PageRecords = 1024
	PageBytes   = 1 << 20 // and one more record
	pageLooks   = 1 << 14
	// wholeBytes bounds the values of a page before they are abridged, which a repair may have to read and write.
	wholeBytes = 16 * PageBytes
)

// pageWork is how long a page goes on after its first record, unless that was slow to come. Scans and watches take an
// owner for silent if a page needs much longer.
const pageWork = 250 * time.Millisecond

// A page begins with room for firstRecords, and gets room for their bytes by chunkBytes.
const firstRecords, chunkBytes = 64, 4 << 10

func (o *Owner) serveScan(r cluster.Request) {
	q, form, err := decodeScan(r.Op, r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) == nil || !o.readable(r) {
		return
	}
	claim := o.answering.Claim(o.life.Context())
	defer claim.Release()
	if claim.Reserve(claim, r.Deadline, 2*PageBytes) != nil {
		r.Answer(replica.Overloaded)
		return
	}
	page, err := o.answerScan(r.Op, &q, form, r.Deadline)
	if err != nil {
		r.Answer(errs.Status(err))
		return
	}
	claim.Keep(len(page))
	o.insist(r, nil, page)
}

// Page reads one page of a scan. The page ends before damaged data; if nothing precedes
// that, it fails. It waits for the disk.
//
// The page leaves out what the engine may purge at any moment: deletes and expired values behind the
// horizon. It tells the lowest horizon of its range, by which the coordinator knows that an owner which
// still has such a record agrees (rule: covered), and that one which has a value does not.
func (o *Owner) Page(q *replica.ScanRequest, form Form, deadline time.Time) (replica.ScanReply, error) {
	end, place := o.store.BeginScan(q.Lo, q.Hi), o.store.Place()
	p := replica.ScanReply{Reply: o.store.Head(replica.OK)}
	for i := place.Ring.Partition(q.Lo); i <= place.Ring.Partition(q.Hi); i++ {
		if s := place.Admit(q.Epoch, i); s != replica.OK {
			return p, errs.FromStatus(s)
		}
		if horizon := o.store.Horizons.Dot(i); i == place.Ring.Partition(q.Lo) || horizon.Less(p.Dot) {
			p.Dot = horizon
		}
	}
	var kept chunk
	p.Records = make([]replica.KeyRecord, 0, firstRecords)
	var looks, size, wholeSize int
	most, mostWhole := form.Bytes(), form.shortened(wholeBytes)
	began := run.Now()
	until := began.Add(deadline.Sub(began) / 2) // so that a short page arrives in time
	now := vclock.NewStamp(o.cluster.Time())    // a horizon may be ahead of the time, by which values expire
	for rec, err := range o.store.Engine().Scan(q.Lo, min(q.Hi, store.LastToken)) {
		if err != nil && (looks == 0 || errs.Status(err) != replica.Damaged) {
			return p, errs.FromEngine(err)
		}
		if err == nil && len(q.After) > 0 && store.CompareKeys(rec.Key, q.After) <= 0 {
			continue
		}
		full := looks == pageLooks || len(p.Records) == PageRecords || size >= most || wholeSize >= mostWhole
		late := looks > 0 && run.Since(until) > 0
		if err != nil || full || late {
			p.More = true
			break
		}
		if looks == 0 { // Where a scan is slow to begin, most of the time is still to go into records.
			until = run.Earlier(until, run.Now().Add(max(pageWork, 2*run.Since(began))))
		}
		looks++
		p.Last = append(p.Last[:0], rec.Key...)
		horizon := min(o.store.Horizons.Dot(place.Ring.Partition(rec.Token)).Stamp, now)
		if bytes.HasPrefix(rec.Key, q.Prefix) && !store.Record(rec).Gone(horizon) {
			wholeSize += len(rec.Value)
			rec.Value = kept.clone(form.Detail.Abridge(store.Record(rec)).Value)
			size += len(rec.Key) + len(rec.Value)
			p.Records = append(p.Records, replica.KeyRecord{Key: kept.clone(rec.Key), Record: store.Record(rec)})
		}
	}
	o.Counts.Reads.Add(1)
	return p, end()
}

// A chunk is memory that the small keys and values of a page share.
type chunk []byte

// clone is bytes.Clone with one allocation for many calls.
func (c *chunk) clone(b []byte) []byte {
	if len(b) == 0 || len(b) > chunkBytes/8 {
		return bytes.Clone(b)
	}
	if len(*c) < len(b) {
		*c = make(chunk, chunkBytes)
	}
	clone := (*c)[:len(b):len(b)]
	*c = (*c)[copy(clone, b):]
	return clone
}
