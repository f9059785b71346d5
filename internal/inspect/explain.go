package inspect

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// A KeyReport is one member's report about a key, or the error from asking it.
type KeyReport struct {
	replica.ExplainReply
	Err error
}

// ExplainKey asks every member for the key's tombstone GC horizon, and for any hints or repair requests that it has
// yet to deliver to the key's owners. The returned function waits for the reports and returns them in the order of
// v.Nodes.
func (in *Inspector) ExplainKey(v *cluster.View, key []byte, deadline time.Time) func(context.Context) []KeyReport {
	own := make(chan cluster.Answer, 1)
	if !in.store.TryReadAsync(func() { own <- cluster.Answer{Body: in.encodeKeyReport(v, key)} }) {
		own <- cluster.Answer{Err: errs.Overloaded}
	}
	answers := in.cluster.AskAll(v, replica.OpExplain, key, own, deadline)
	return func(ctx context.Context) (all []KeyReport) {
		for _, a := range answers(ctx) {
			p, err := cluster.DecodeAnswer(a, replica.DecodeExplainReply)
			all = append(all, KeyReport{p, err})
		}
		return all
	}
}

func (in *Inspector) encodeKeyReport(v *cluster.View, key []byte) []byte {
	p := v.Partition(key)
	reply := replica.ExplainReply{Reply: in.store.ReplyHeader(replica.OK), Owner: v.Owned.Has(p)}
	if reply.Owner {
		reply.Horizon = in.store.Horizons.ForPartition(p)
	}
	for _, uid := range v.Owners(p) {
		hint, mark := in.hints.HasHintOrDirtyMark(key, uid)
		mark = mark || (uid == in.store.Self.UID && in.repair.PartitionsAwaitingRepair().Has(p))
		if hint || mark {
			reply.Missed = append(reply.Missed, replica.Missed{Owner: uid, Hint: hint, Mark: mark})
		}
	}
	return reply.Append(nil)
}
