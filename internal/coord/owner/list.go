package owner

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// OpList requests a scan page for a watch. The request is a replica.ScanRequest and the reply is a ListReply. Older
// nodes have no handler for this operation.
const OpList replica.Op = 31

// A ListReply is a scan page with a flag that says whether its records can be used as answers to a read. The
// encoding is:
//
//	page | firm 1
type Listed struct {
	replica.ScanReply
	// Uncontested is true if no Paxos ballot in progress can undo any of the records. See
	// store.LocalRecord.MayBeContested.
	Firm bool
}

// ScanPageForWatch is like ScanPage, but also reports whether a Paxos ballot in progress could undo any of the
// records.
func (o *Owner) List(q *replica.ScanRequest, deadline time.Time) (Listed, error) {
	return o.scanPageForWatchInto(new(Memory), q, deadline)
}

func (o *Owner) scanPageForWatchInto(m *Memory, q *replica.ScanRequest, deadline time.Time) (Listed, error) {
	forgetCount := o.store.Ballots.Drops()
	p, err := o.Page(m, q, Form{}, deadline)
	var c store.LocalRecord
	mayBeContested := func(r replica.KeyRecord) bool {
		c.Record = r.Record
		c.Doubts = o.store.Ballots.Doubts(forgetCount, lsm.Token(r.Key), r.Key, &c.Record, p.Dot.Stamp, run.Now)
		c.MayHaveExpired = o.store.Watermark.MayHaveForgotten(&c.Record)
		// Check PromiseDropped too. Reading a page takes long enough for a Paxos ballot to finish and for its
		// promise to be dropped, which would hide that ballot.
		return c.MayBeContested() || c.Swept
	}
	return Listed{p, err == nil && !slices.ContainsFunc(p.Records, mayBeContested)}, err
}

// encodeScanReply reads a page and appends the encoded reply to m.Message. It checks the records against Paxos
// ballots in progress only for OpList.
func (o *Owner) encodeScanReply(m *Memory, op replica.Op, q *replica.ScanRequest, opts Form, deadline time.Time) error {
	if op == OpList {
		p, err := o.scanPageForWatchInto(m, q, deadline)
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

// DecodeListReply decodes a reply to OpList whose status is OK.
func DecodeListed(b []byte) (Listed, error) {
	last := len(b) - 1
	if last < 0 || b[last] > 1 {
		return Listed{}, replica.ErrMalformed
	}
	p, err := replica.DecodeScanReply(b[:last])
	return Listed{p, b[last] == 1}, err
}
