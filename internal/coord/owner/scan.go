package owner

import (
	"bytes"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// What one page of a scan holds, and looks at, at most.
const (
	PageRecords        = 1024
	PageBytes          = 1 << 20 // and one more record
	maxExaminedRecords = 1 << 14
	// shortPageValues is enough for a list of 100 items, and for the one more that shows whether the list goes on.
	shortPageValues = 101
	// maxUnabridgedBytes bounds the values of a page before they are abridged, which a repair may have to read and write.
	maxUnabridgedBytes = 16 * PageBytes
	// A page reads the clock after each clockCheckBytes of records, which is less than a block of the disk. A small record may
	// hide a large older one that was read as well, so it also does after clockCheckRecords, and at each tombstone.
	clockCheckBytes, clockCheckRecords = 2 << 10, 8
)

// pageTimeBudget is how long a page goes on after its first record, unless that was slow to come. Scans and watches take an
// owner for silent if a page needs much longer.
const pageTimeBudget = 250 * time.Millisecond

func (o *Owner) serveScan(r cluster.Request) {
	run.GrowStack()
	q, opts, err := decodeScan(r.Op, r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) == nil || !o.admitRead(r) {
		return
	}
	claim := o.replyBudget.Claim(o.life.Context())
	defer claim.Release()
	if claim.Reserve(claim, r.Deadline, 2*PageBytes) != nil {
		r.Answer(replica.Overloaded)
		return
	}
	m := NewMemory()
	defer m.Free()
	err = o.encodeScanReply(m, r.Op, &q, opts, r.Deadline)
	if err != nil {
		r.Answer(errs.Status(err))
		return
	}
	claim.Keep(2 * len(m.Message)) // The records stay beside their encoding.
	o.replyWithRetry(r, nil, m.Message)
}

// Page reads one page of a scan into m. The page ends before damaged data; if nothing precedes
// that, it fails. It waits for the disk.
//
// The page leaves out what the engine may purge at any moment: deletes and expired values behind the
// horizon. It tells the lowest horizon of its range, by which the coordinator knows that an owner which
// still has such a record agrees (rule: covered), and that one which has a value does not.
func (o *Owner) Page(m *Memory, q *replica.ScanRequest, opts Form, deadline time.Time) (replica.ScanReply, error) {
	end := o.store.BeginScan(q.Lo, q.Hi)
	place := o.store.Place()
	p := replica.ScanReply{Reply: o.store.Head(replica.OK)}
	for i := place.Ring.Partition(q.Lo); i <= place.Ring.Partition(q.Hi); i++ {
		if s := place.Admit(q.Epoch, i); s != replica.OK {
			return p, errs.FromStatus(s)
		}
		if horizon := o.store.Horizons.Dot(i); i == place.Ring.Partition(q.Lo) || horizon.Less(p.Dot) {
			p.Dot = horizon
		}
	}
	var examined, live, size, wholeSize, sinceClockCheck int
	var skippedKey []byte // memory for a key that the page leaves out
	maxSize := opts.Bytes()
	maxWholeSize := opts.scaleLimit(maxUnabridgedBytes)
	pastStartKey := len(q.After) == 0
	began := run.Now()
	until := began.Add(deadline.Sub(began) / 2) // so that a short page arrives in time
	now := vclock.NewStamp(o.cluster.Time())    // a horizon may be ahead of the time, by which values expire
	for rec, err := range o.store.Engine().Scan(q.Lo, min(q.Hi, store.LastToken)) {
		if err != nil && (examined == 0 || errs.Status(err) != replica.Damaged) {
			return p, errs.FromEngine(err)
		}
		if err == nil && !pastStartKey && store.CompareKeys(rec.Key, q.After) <= 0 {
			continue
		}
		pastStartKey = true
		full := examined == maxExaminedRecords || len(m.Records) == PageRecords || size >= maxSize || wholeSize >= maxWholeSize
		late := false
		sinceClockCheck += len(rec.Key) + len(rec.Value)
		if sinceClockCheck >= clockCheckBytes || examined%clockCheckRecords == 0 || rec.Kind == lsm.Tombstone {
			late = examined > 0 && run.Since(until) > 0
			sinceClockCheck = 0
		}
		if err != nil || full || late || live == shortPageValues {
			p.More = true
			break
		}
		if examined == 0 { // Where a scan is slow to begin, most of the time is still to go into records.
			until = run.Earlier(until, run.Now().Add(max(pageTimeBudget, 2*run.Since(began))))
		}
		examined++
		if !bytes.HasPrefix(rec.Key, q.Prefix) || o.isPurgeable(place, &rec, now) {
			skippedKey = append(skippedKey[:0], rec.Key...)
			p.Last = skippedKey
			continue
		}
		kept := m.appendRecord(&rec, opts.Detail)
		p.Last = kept.Key
		if opts.Short && !kept.Gone(now) {
			live++
		}
		wholeSize += len(rec.Value)
		size += len(kept.Key) + len(kept.Value)
	}
	p.Records = m.Records
	o.Counts.Reads.Add(1)
	return p, end()
}

// isPurgeable reports whether a record is deleted or expired behind the horizon, and before the stamp now.
func (o *Owner) isPurgeable(place *store.Place, rec *lsm.Record, now uint64) bool {
	if rec.Kind == lsm.Value && rec.Deadline == 0 {
		return false
	}
	horizon := o.store.Horizons.Dot(place.Ring.Partition(rec.Token))
	return store.Record(*rec).Gone(min(horizon.Stamp, now))
}

// appendRecord copies a record of the engine to the end of m.Records.
func (m *Memory) appendRecord(rec *lsm.Record, detail Detail) *replica.KeyRecord {
	m.Records = append(m.Records, replica.KeyRecord{})
	kept := &m.Records[len(m.Records)-1]
	kept.Record = store.Record(*rec)
	if detail != Values {
		kept.Record = detail.Abridge(kept.Record)
	}
	kept.Key, kept.Value = m.Clone(rec.Key), m.Clone(kept.Value)
	return kept
}
