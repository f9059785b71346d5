package owner

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// OpList is a replica.ScanRequest, answered by a Listed. Older nodes have no handler for it.
const OpList replica.Op = 31

// A Listed is a page of a scan that also tells whether its records may count as answers to a read.
//
//	page | firm 1
type Listed struct {
	replica.ScanReply
	// Firm says that all records are firm: see store.LocalRecord.MayBeContested.
	Firm bool
}

// List is Page, and judges the records as a read would.
func (o *Owner) List(q *replica.ScanRequest, deadline time.Time) (Listed, error) {
	return o.listInto(new(Memory), q, deadline)
}

func (o *Owner) listInto(m *Memory, q *replica.ScanRequest, deadline time.Time) (Listed, error) {
	forgetCount := o.store.Ballots.Drops()
	p, err := o.Page(m, q, Form{}, deadline)
	var c store.LocalRecord
	mayBeContested := func(r replica.KeyRecord) bool {
		c.Record = r.Record
		c.Doubts = o.store.Ballots.Doubts(forgetCount, lsm.Token(r.Key), r.Key, &c.Record, p.Dot.Stamp, run.Now)
		c.MayHaveExpired = o.store.Watermark.MayHaveForgotten(&c.Record)
		return c.MayBeContested() || c.Swept // a page takes long enough for a ballot to end and be forgotten
	}
	return Listed{p, err == nil && !slices.ContainsFunc(p.Records, mayBeContested)}, err
}

// encodeScanReply puts the reply to a scan or to OpList into m.Message. A scan is spared the judging.
func (o *Owner) encodeScanReply(m *Memory, op replica.Op, q *replica.ScanRequest, opts Form, deadline time.Time) error {
	if op == OpList {
		p, err := o.listInto(m, q, deadline)
		m.Message = p.Append(m.Message)
		return err
	}
	p, err := o.Page(m, q, opts, deadline)
	m.Message = p.Append(m.Message)
	return err
}

// Append appends the encoding of p.
func (p *Listed) Append(b []byte) []byte {
	b = p.ScanReply.Append(b)
	if p.Firm {
		return append(b, 1)
	}
	return append(b, 0)
}

// DecodeListed reads a reply to OpList whose status is OK.
func DecodeListed(b []byte) (Listed, error) {
	last := len(b) - 1
	if last < 0 || b[last] > 1 {
		return Listed{}, replica.ErrMalformed
	}
	p, err := replica.DecodeScanReply(b[:last])
	return Listed{p, b[last] == 1}, err
}
