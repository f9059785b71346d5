package coord

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// OneByOne bounds the keys of a GetMany or an Apply that are read or written by
// themselves at the same time.
const OneByOne = 32

// A share is what one owner is asked in a call for many keys.
type share struct {
	to       *cluster.Node
	owners   uint64 // see farOwners
	request  replica.ManyRequest
	slots    []slot // by record
	keyBytes int
	sent     time.Time
	// memory has the records of the request, and the reply. Only a share that has come back may be freed.
	memory *owner.Memory

	// The owner's answer: a reply, or why there is none.
	reply  replica.ManyReply
	failed ack
}

// A slot names a key of the call, and an owner among that key's targets.
type slot struct{ key, target int }

var slotSlices run.SlicePool[slot]

// shares are in the order in which they turn up.
type shares []*share

// of gives the share of an owner, for the keys with these owners in its data centre; 0 is any.
func (ss *shares) of(n *cluster.Node, owners uint64) *share {
	if i := slices.IndexFunc(*ss, func(s *share) bool { return s.to == n && s.owners == owners }); i >= 0 {
		return (*ss)[i]
	}
	*ss = append(*ss, &share{to: n, owners: owners, memory: owner.NewSmallMemory()})
	return (*ss)[len(*ss)-1]
}

// farOwners names the targets in the data centre of n by the sum of their random UIDs, or is 0 if that is
// this node's. Writes to another centre are split by it, so that all these owners can share one copy.
func farOwners(n *cluster.Node, targets []cluster.Target) (sum uint64) {
	for i := 0; !n.Near && i < len(targets); i++ {
		if targets[i].Centre == n.Centre {
			sum += targets[i].UID
		}
	}
	return sum
}

// patience is patienceFor the owners of the shares.
func (ss shares) patience() time.Duration {
	var room targetRoom
	targets := room[:0]
	for _, s := range ss {
		targets = append(targets, s.to.Target())
	}
	return patienceFor(targets)
}

// expect makes room for n keys in an empty share.
func (s *share) expect(n int) {
	if s.slots == nil && s.owners == 0 {
		s.slots, s.memory.Records = slotSlices.Get(n)[:0], slices.Grow(s.memory.Records, n)
	}
}

// free ends the use of a share that has come back, and of the values in its reply.
func (s *share) free() {
	slotSlices.Put(s.slots)
	s.memory.Free()
}

func (s *share) add(at slot, key string, rec replica.Record) {
	s.memory.Records = append(s.memory.Records, replica.KeyRecord{Key: bytesOf(key), Record: rec})
	s.slots = append(s.slots, at)
	s.keyBytes = s.keyBytes + len(key)
}

// room is the memory that the values of the reply take.
func (s *share) room() (n int) {
	for i := range s.reply.Answers {
		n += RoomFor(&s.reply.Answers[i].Record)
	}
	return n
}

// sendShares sends each share by OpReadMany, OpWriteMany or OpConfirmExpiry. Each comes back on answered, which
// must have room, unless the local disk hangs.
func (c *Coordinator) sendShares(v *cluster.View, op replica.Op, all shares, answered chan<- *share, deadline time.Time) {
	now := run.Now()
	for _, s := range all {
		s.sent = now
		s.request.Records = s.memory.Records
		s.request.To = s.to.UID
		s.request.Epoch = v.Number
		s.request.Stamp = c.store.Clock.Now()
	}
	for left := slices.Clone(all); len(left) > 0; {
		s := left[0]
		q := &left[0].request
		left = left[1:]
		remote := func(a cluster.Answer) { s.withAnswer(a).deliver(op, answered) }
		var err error
		switch writes := op == replica.OpWriteMany; {
		case writes && s.to.Local():
			c.owner.WriteMany(q, store.Local, deadline, func(p replica.ManyReply) {
				s.memory.Answers = append(s.memory.Answers, p.Answers...)
				s.reply = replica.ManyReply{Reply: p.Reply, Answers: s.memory.Answers}
				s.deliver(op, answered)
			})
		case writes && !s.to.Near:
			left = c.writeToCentre(s, left, answered, deadline)
		case !s.to.Local():
			err = c.sendShare(s, op, deadline, remote)
		default:
			started := c.store.Go(func() {
				run.GrowStack()
				if op == owner.OpConfirmExpiry {
					s.reply = c.owner.ConfirmExpiry(q, deadline)
				} else {
					s.reply = c.owner.ReadMany(s.memory, q, deadline)
				}
				s.deliver(op, answered)
			})
			if !started {
				err = errs.Overloaded
			}
		}
		if err != nil {
			remote(cluster.Answer{Err: err})
		}
	}
}

// sendShare sends a share to another node. The body of the answer lies in the share's memory.
func (c *Coordinator) sendShare(s *share, op replica.Op, deadline time.Time, done func(cluster.Answer)) error {
	request := owner.NewMemory()
	defer request.Free()
	if op != replica.OpReadMany {
		request.Message = s.request.AppendWrite(request.Message)
	} else {
		request.Message = s.request.AppendRead(request.Message)
	}
	return c.cluster.SendInto(s.memory.Message, s.to, s.to.Peer, op, request.Message, nil, deadline, done)
}

// deliver hands over a share that has its answer. One that was read counts for its owner's health, even if nobody
// waits for it any more, and as one read of an average key: a large share does not make its owner slow.
func (s *share) deliver(op replica.Op, answered chan<- *share) {
	if op == replica.OpReadMany && s.failed.err == nil {
		took := run.Since(s.sent)
		atOwner := max(took-s.to.RoundTrip(), 0)
		s.to.NoteRead(s.sent.Add(took), took-atOwner+atOwner/time.Duration(max(len(s.slots), 1)))
	}
	answered <- s
}

// writeToCentre sends a share, and those of the others that have the same keys and lie behind the same link, as
// one copy. It gives the rest.
func (c *Coordinator) writeToCentre(first *share, others shares, answered chan<- *share, deadline time.Time) (rest shares) {
	same := shares{first}
	to := []*cluster.Node{first.to}
	for _, s := range others {
		if s.owners == first.owners && s.to.SharesLink(first.to) && slices.EqualFunc(s.slots, first.slots, func(a, b slot) bool { return a.key == b.key }) {
			same = append(same, s)
			to = append(to, s.to)
		} else {
			rest = append(rest, s)
		}
	}
	c.cluster.Multicast(to, replica.OpWriteMany, first.request.AppendWrite(nil), deadline, func(i int, reply []byte, err error) {
		answered <- same[i].withAnswer(c.cluster.ParseAnswer(nil, to[i], reply, err))
	})
	return rest
}

// withAnswer fills in the answer of another node.
func (s *share) withAnswer(a cluster.Answer) *share {
	s.failed = ack{err: a.Err, unsure: a.Unsure || a.Err == nil, epoch: a.Epoch}
	if a.Err == nil {
		s.reply, s.failed.err = replica.DecodeManyReplyInto(s.memory.Answers, a.Body, len(s.slots))
		s.memory.Message = a.Body
		s.memory.Answers = s.reply.Answers
	}
	return s
}
