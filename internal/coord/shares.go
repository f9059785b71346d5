package coord

import (
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// OneByOne bounds the keys of a GetMany or an Apply that are read or written by
// themselves at the same time.
const OneByOne = 32

// A share is what one owner is asked in a call for many keys.
type share struct {
	to       *cluster.Node
	request  replica.ManyRequest
	slots    []slot // by record
	keyBytes int

	// The owner's answer: a reply, or why there is none.
	reply  replica.ManyReply
	failed ack
}

// A slot names a key of the call, and an owner among that key's targets.
type slot struct{ key, target int }

// shares has one share for each owner, in the order in which they turn up.
type shares []*share

func (ss *shares) of(n *cluster.Node) *share {
	if i := slices.IndexFunc(*ss, func(s *share) bool { return s.to == n }); i >= 0 {
		return (*ss)[i]
	}
	*ss = append(*ss, &share{to: n})
	return (*ss)[len(*ss)-1]
}

// expect makes room for n keys in an empty share.
func (s *share) expect(n int) {
	if s.slots == nil {
		s.slots, s.request.Records = make([]slot, 0, n), make([]replica.KeyRecord, 0, n)
	}
}

func (s *share) add(at slot, key string, rec replica.Record) {
	s.request.Records = append(s.request.Records, replica.KeyRecord{Key: bytesOf(key), Record: rec})
	s.slots, s.keyBytes = append(s.slots, at), s.keyBytes+len(key)
}

// room is the memory that the values of the reply take.
func (s *share) room() (n int) {
	for i := range s.reply.Answers {
		n += RoomFor(&s.reply.Answers[i].Record)
	}
	return n
}

// sendShares sends each share by OpReadMany or OpWriteMany. Each comes back on answered, which
// must have room, unless the local disk hangs.
func (c *Coordinator) sendShares(v *cluster.View, op replica.Op, all shares, answered chan<- *share, deadline time.Time) {
	for _, s := range all {
		q := &s.request
		q.To, q.Epoch, q.Stamp = s.to.UID, v.Number, c.store.Clock.Now()
		local := func(p replica.ManyReply) {
			s.reply = p
			answered <- s
		}
		remote := func(a cluster.Answer) {
			if s.failed = (ack{err: a.Err, unsure: a.Unsure || a.Err == nil, epoch: a.Epoch}); a.Err == nil {
				s.reply, s.failed.err = replica.DecodeManyReply(a.Body, len(s.slots))
			}
			answered <- s
		}
		var err error
		switch writes := op == replica.OpWriteMany; {
		case writes && s.to.Local():
			c.owner.WriteMany(q, store.Local, deadline, local)
		case writes:
			err = c.cluster.Send(s.to, op, q.AppendWrite(nil), nil, deadline, remote)
		case !s.to.Local():
			err = c.cluster.Send(s.to, op, q.AppendRead(nil), nil, deadline, remote)
		case !c.store.Go(func() { local(c.owner.ReadMany(q, deadline)) }):
			err = errs.Overloaded
		}
		if err != nil {
			remote(cluster.Answer{Err: err})
		}
	}
}
