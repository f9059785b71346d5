package coord

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/flow"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// A bulkWrite is a batch that has passed the coordinator's gate. A nil *bulkWrite stands for a small batch.
type bulkWrite struct {
	gate *flow.Gate
	// unsent holds the parts that no ownerBatch has taken.
	unsent []flow.Part
	// isAnyBehind is set if the batch has waited in vain for an owner.
	isAnyBehind bool
}

// awaitBulkWindows waits until the owners in this data centre have space for a large batch, or its time runs short.
func (c *Coordinator) awaitBulkWindows(ctx context.Context, v *cluster.View, writes []Write, indexes []int, deadline time.Time) *bulkWrite {
	var total int64
	for _, i := range indexes {
		total += writes[i].cost()
	}
	if total < flow.MinBulkCost || len(indexes) == 1 {
		return nil
	}
	costs := make([]int64, len(v.Nodes))
	for _, i := range indexes {
		for _, owner := range v.Holders(v.Partition(unsafeKeyBytes(writes[i].Key))) {
			costs[owner] += writes[i].cost()
		}
	}
	b := &flow.Batch{Buffer: c.walBuffer(v)}
	for i, cost := range costs {
		if n := &v.Nodes[i]; cost > 0 && n.Near && n.Up() {
			b.Parts = append(b.Parts, flow.Part{Owner: &n.Health.Flow, RoundTrip: n.RoundTrip(), Cost: cost})
		}
	}
	c.bulk.Enter(ctx, b, deadline)
	isAnyBehind := slices.ContainsFunc(b.Parts, func(p flow.Part) bool { return p.IsBehind })
	return &bulkWrite{gate: &c.bulk, unsent: b.Parts, isAnyBehind: isAnyBehind}
}

// admitBulkWrite is like admitWrite, for a write of a large batch. It is refused only if the batch has waited in vain.
func (c *Coordinator) admitBulkWrite(b *bulkWrite, w *Write, k *keyWriteState, need replica.Need) error {
	w.admitted = true
	if !b.isAnyBehind {
		return nil
	}
	return c.refuseIfTooManyAreBehind(k.targets, need, k.failure, func(t cluster.Target) bool {
		return slices.ContainsFunc(b.unsent, func(p flow.Part) bool { return p.IsBehind && p.Owner == &t.Health.Flow })
	})
}

// handOverParts makes each batch release its owner's part when it is answered, and releases the other parts now.
func (b *bulkWrite) handOverParts(batches ownerBatches) {
	if b == nil {
		return
	}
	for _, s := range batches {
		if i := slices.IndexFunc(b.unsent, func(p flow.Part) bool { return p.Owner == &s.to.Health.Flow }); i >= 0 {
			s.bulkPart = b.unsent[i]
			b.unsent = slices.Delete(b.unsent, i, i+1)
		}
	}
	for _, p := range b.unsent {
		b.gate.Release(p, flow.Answer{})
	}
	b.unsent = nil
}

// leave tells the gate that the batch no longer awaits its quorum.
func (b *bulkWrite) leave() {
	if b != nil {
		b.handOverParts(nil)
		b.gate.Leave()
	}
}

// recordBatchAnswer updates the owner's meter and the gate with the answer to a batch of writes.
func (c *Coordinator) recordBatchAnswer(s *ownerBatch) {
	err := s.failed.err
	if err == nil {
		// An owner logs the records of a batch together, so the first status tells whether its buffer was full.
		err = errs.FromStatus(s.reply.Answers[0].Status)
	}
	took := run.Since(s.sent)
	switch {
	case s.cost > 0:
		recordOwnerAnswer(s.to, len(s.slots), s.cost, s.sent.Sub(c.started), took, err)
	case s.bulkPart.Owner != nil:
		c.bulk.Release(s.bulkPart, flow.Answer{Stored: wasStored(err), Overflowed: errors.Is(err, errs.Overloaded), Took: took})
	}
}
