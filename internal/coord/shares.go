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

// A ownerBatch is what one owner is asked in a call for many keys.
type ownerBatch struct {
	to       *cluster.Node
	owners   uint64 // see remoteOwnersID
	request  replica.ManyRequest
	slots    []keySlot // by record
	keyBytes int
	sent     time.Time
	// memory has the records of the request, and the reply. Only a share that has come back may be freed.
	memory *owner.Memory

	// The owner's answer: a reply, or why there is none.
	reply  replica.ManyReply
	failed writeReply
}

// A keySlot names a key of the call, and an owner among that key's targets.
type keySlot struct{ key, target int }

var slotSlices run.SlicePool[keySlot]

// ownerBatches are in the order in which they turn up.
type ownerBatches []*ownerBatch

// findOrAdd gives the share of an owner, for the keys with these owners in its data centre; 0 is any.
func (ss *ownerBatches) findOrAdd(n *cluster.Node, owners uint64) *ownerBatch {
	if i := slices.IndexFunc(*ss, func(s *ownerBatch) bool { return s.to == n && s.owners == owners }); i >= 0 {
		return (*ss)[i]
	}
	*ss = append(*ss, &ownerBatch{to: n, owners: owners, memory: owner.NewSmallMemory()})
	return (*ss)[len(*ss)-1]
}

// remoteOwnersID names the targets in the data centre of n by the sum of their random UIDs, or is 0 if that is
// this node's. Writes to another centre are split by it, so that all these owners can share one copy.
func remoteOwnersID(n *cluster.Node, targets []cluster.Target) (sum uint64) {
	for i := 0; !n.Near && i < len(targets); i++ {
		if targets[i].Centre == n.Centre {
			sum += targets[i].UID
		}
	}
	return sum
}

// hedgeDelay is hedgeDelay the owners of the shares.
func (ss ownerBatches) hedgeDelay() time.Duration {
	var targetBuf targetBuffer
	targets := targetBuf[:0]
	for _, s := range ss {
		targets = append(targets, s.to.Target())
	}
	return hedgeDelay(targets)
}

// reserveKeys makes room for n keys in an empty share.
func (s *ownerBatch) reserveKeys(n int) {
	if s.slots == nil && s.owners == 0 {
		s.slots, s.memory.Records = slotSlices.Get(n)[:0], slices.Grow(s.memory.Records, n)
	}
}

// free ends the use of a share that has come back, and of the values in its reply.
func (s *ownerBatch) free() {
	slotSlices.Put(s.slots)
	s.memory.Free()
}

func (s *ownerBatch) add(at keySlot, key string, rec replica.Record) {
	s.memory.Records = append(s.memory.Records, replica.KeyRecord{Key: bytesOf(key), Record: rec})
	s.slots = append(s.slots, at)
	s.keyBytes = s.keyBytes + len(key)
}

// replyMemory is the memory that the values of the reply take.
func (s *ownerBatch) replyMemory() (n int) {
	for i := range s.reply.Answers {
		n += RoomFor(&s.reply.Answers[i].Record)
	}
	return n
}

// sendOwnerBatches sends each share by OpReadMany, OpWriteMany or OpConfirmExpiry. Each comes back on answered, which
// must have room, unless the local disk hangs.
func (c *Coordinator) sendOwnerBatches(v *cluster.View, op replica.Op, all ownerBatches, answered chan<- *ownerBatch, deadline time.Time) {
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
		remote := func(a cluster.Answer) { s.setAnswer(a).deliver(op, answered) }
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
			err = c.sendOwnerBatch(s, op, deadline, remote)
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

// sendOwnerBatch sends a share to another node. The body of the answer lies in the share's memory.
func (c *Coordinator) sendOwnerBatch(s *ownerBatch, op replica.Op, deadline time.Time, done func(cluster.Answer)) error {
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
func (s *ownerBatch) deliver(op replica.Op, answered chan<- *ownerBatch) {
	if op == replica.OpReadMany && s.failed.err == nil {
		took := run.Since(s.sent)
		atOwner := max(took-s.to.RoundTrip(), 0)
		s.to.NoteRead(s.sent.Add(took), took-atOwner+atOwner/time.Duration(max(len(s.slots), 1)))
	}
	answered <- s
}

// writeToCentre sends a share, and those of the others that have the same keys and lie behind the same link, as
// one copy. It gives the rest.
func (c *Coordinator) writeToCentre(first *ownerBatch, others ownerBatches, answered chan<- *ownerBatch, deadline time.Time) (rest ownerBatches) {
	same := ownerBatches{first}
	to := []*cluster.Node{first.to}
	for _, s := range others {
		if s.owners == first.owners && s.to.SharesLink(first.to) && slices.EqualFunc(s.slots, first.slots, func(a, b keySlot) bool { return a.key == b.key }) {
			same = append(same, s)
			to = append(to, s.to)
		} else {
			rest = append(rest, s)
		}
	}
	c.cluster.Multicast(to, replica.OpWriteMany, first.request.AppendWrite(nil), deadline, func(i int, reply []byte, err error) {
		answered <- same[i].setAnswer(c.cluster.ParseAnswer(nil, to[i], reply, err))
	})
	return rest
}

// setAnswer fills in the answer of another node.
func (s *ownerBatch) setAnswer(a cluster.Answer) *ownerBatch {
	s.failed = writeReply{err: a.Err, unsure: a.Unsure || a.Err == nil, epoch: a.Epoch}
	if a.Err == nil {
		s.reply, s.failed.err = replica.DecodeManyReplyInto(s.memory.Answers, a.Body, len(s.slots))
		s.memory.Message = a.Body
		s.memory.Answers = s.reply.Answers
	}
	return s
}
