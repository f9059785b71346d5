package owner

import (
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// digestAbove is the size of a value that is worth a digest.
const digestAbove = 512

// readable reports whether an admitted read may be served now. If not it has dealt with it.
func (o *Owner) readable(r cluster.Request) bool {
	switch stranded := r.Op == replica.OpReadStranded || r.Op == replica.OpScanStranded; {
	case !o.cluster.Trusted() && !(stranded && o.cluster.Stranded()):
		r.Answer(replica.NotReady)
	case o.store.Fence.Raised():
		r.RetryAfter(o.store.Fence.Await)
	default:
		return true
	}
	return false
}

// serveRead answers at once if memory knows the key, else from a worker.
func (o *Owner) serveRead(r cluster.Request) {
	q, err := replica.DecodeRead(r.Body)
	if r.AdmitKey(err, &q) == nil || !o.readable(r) {
		return
	}
	o.Counts.Reads.Add(1)
	if !o.store.Peek(q.Key, func(c store.Copy) { o.answerRead(r, c, q.Digest) }) {
		r.Later(o.serveReadFromDisk)
	}
}

func (o *Owner) serveReadFromDisk(r cluster.Request) {
	q, _ := replica.DecodeRead(r.Body) // serveRead has checked it
	if o.cluster.Expired(r.Deadline) {
		r.Answer(replica.Overloaded)
	} else if c, err := o.store.Read(q.Key); err != nil {
		r.Answer(errs.Status(err))
	} else {
		o.answerRead(r, c, q.Digest)
	}
}

// answerRead answers with the record or, if there is none, with the horizon behind which
// that is as good as a delete (rule: covered). During a move the horizon is always told: new
// owners need no write-back of what lies behind it.
func (o *Owner) answerRead(r cluster.Request, c store.Copy, digest bool) {
	p := o.store.HeadAt(r.Arrived, replica.OK)
	if p.Record = c.Record; !c.Found() || o.store.Place().Move != nil {
		p.Dot = c.Horizon
	}
	if digest && len(c.Value) > digestAbove {
		p.Record = c.AsDigest()
		o.Counts.Digests.Add(1)
	}
	var head [128]byte
	r.Reply(p.AppendReadHead(head[:0]), p.Record.Value)
}

func (o *Owner) serveReadMany(r cluster.Request) {
	q, err := replica.DecodeReadMany(r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) != nil && o.readable(r) {
		p := o.ReadMany(&q, r.Deadline)
		o.Counts.Batches.Add(1)
		o.Counts.Reads.Add(uint64(len(q.Records)))
		r.Reply(p.Append(nil), nil)
	}
}

// ReadMany reads several keys, as far as they fit into one message. It may wait for the disk.
func (o *Owner) ReadMany(q *replica.ManyRequest, deadline time.Time) replica.ManyReply {
	place, size := o.store.Place(), 0
	answers := make([]replica.ManyAnswer, len(q.Records))
	for i := range q.Records {
		key, a := q.Records[i].Key, &answers[i]
		switch a.Status = place.Admit(q.Epoch, place.Partition(key)); {
		case a.Status != replica.OK:
		case size > replica.ManyBytes || run.Now().After(deadline):
			a.Status = replica.Overloaded
		default:
			c, err := o.store.Read(key)
			a.Record, a.Status, size = c.Record, errs.Status(err), size+len(c.Value)
		}
	}
	return replica.ManyReply{Reply: o.store.Head(replica.OK), Answers: answers}
}
