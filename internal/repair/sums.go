package repair

import (
	"slices"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/merkle"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// sumsFanout is the number of parts into which partitions with unequal sums are split for the next
// question. With 4,096 partitions there are at most three questions.
const sumsFanout = 64

// unequal gives those of the partitions in which the member uid may have logged other records than
// this node, from the horizon up to a stamp (rule: equal-sums). That includes all of which a sum is
// unknown, or for which the member gives no answer, as older versions do.
func (r *Repair) unequal(v *cluster.View, uid uint64, partitions ring.Set, upTo uint64) ring.Set {
	if !defences.Sums {
		return partitions
	}
	open := slices.DeleteFunc(r.store.Sums.UpTo(partitions, upTo), func(s replica.PartitionSum) bool { return !s.Known })
	equal := v.Ring.NewSet()
	for chunk := len(open); len(open) > 0; chunk = (chunk + sumsFanout - 1) / sumsFanout {
		theirs, err := r.askSums(v, uid, open, upTo, chunk)
		if err != nil {
			break
		}
		var differing []replica.PartitionSum
		for i, own := range slices.Collect(slices.Chunk(open, chunk)) {
			switch {
			case theirs[i] == replica.DigestSums(own):
				for _, s := range own {
					equal.Add(s.Partition)
				}
			case chunk > 1 && theirs[i] != merkle.Digest{}:
				differing = append(differing, own...)
			}
		}
		open = differing
	}
	return partitions.Without(equal)
}

// askSums gives the member's digest for each chunk of the partitions that own has.
func (r *Repair) askSums(v *cluster.View, uid uint64, own []replica.PartitionSum, upTo uint64, chunk int) (digests []merkle.Digest, err error) {
	partitions := v.Ring.NewSet()
	for _, s := range own {
		partitions.Add(s.Partition)
	}
	q := replica.AskSums{To: uid, Epoch: v.Number, Stamp: r.store.Clock.Now(), UpTo: upTo, Chunk: uint32(chunk), Partitions: partitions}
	msg := q.Append(nil)
	a := r.cluster.AskWhileUp(uid, v.Number, replica.OpExchange, msg, r.deadline())
	r.Counts.Bytes.Add(uint64(len(msg) + len(a.Body)))
	if a.Err != nil {
		return nil, a.Err
	}
	_, body, err := replica.CutReply(a.Body)
	if err != nil || len(body) != (len(own)+chunk-1)/chunk*merkle.DigestBytes {
		return nil, replica.ErrMalformed
	}
	for b := range slices.Chunk(body, merkle.DigestBytes) {
		digests = append(digests, merkle.Digest(b))
	}
	return digests, nil
}

// answerSums is the other end of askSums.
func (r *Repair) answerSums(v *cluster.View, q *replica.AskSums) ([]byte, error) {
	switch {
	case !r.cluster.Trusted():
		return nil, errs.NotReady
	case q.Epoch != v.Number:
		return nil, errs.Stale
	case r.store.Damage.Incomplete().Overlaps(q.Partitions):
		return nil, errs.Damaged
	}
	head := r.store.Head(replica.OK)
	reply := head.AppendHead(nil)
	for sums := range slices.Chunk(r.store.Sums.UpTo(v.Ring.Select(ring.Set(q.Partitions).Has), q.UpTo), int(q.Chunk)) {
		digest := replica.DigestSums(sums)
		reply = append(reply, digest[:]...)
	}
	return reply, nil
}
