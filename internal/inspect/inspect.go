package inspect

import (
	"cmp"
	"context"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/hints"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// An Inspector asks the other members about their state, and answers for this one.
type Inspector struct {
	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	repair  *repair.Repair
}

// A report is this node's answer to a question about a key, as a message.
type report func(v *cluster.View, key []byte) []byte

// New registers the handlers.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, re *repair.Repair) *Inspector {
	in := &Inspector{life, st, cl, hi, re}
	for op, own := range map[replica.Op]report{replica.OpCondition: in.ownCondition, replica.OpExplain: in.ownExplanation} {
		cl.HandleLater(op, func(r cluster.Request) {
			q, err := replica.DecodeRead(r.Body)
			if v := r.Admit(err, q.To, q.Epoch, q.Stamp); v != nil {
				r.Reply(own(v, q.Key), nil)
			}
		})
	}
	return in
}

// askAll asks all other members at once. It gives a channel for each member, in the order of
// v.Nodes: own for this node, and nil for one that is down.
func (in *Inspector) askAll(v *cluster.View, op replica.Op, key []byte, own <-chan cluster.Answer, deadline time.Time) []<-chan cluster.Answer {
	asked := make([]<-chan cluster.Answer, len(v.Nodes))
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Local() {
			asked[i] = own
		} else if n.Up() {
			q := replica.Request{To: n.UID, Epoch: v.Number, Stamp: in.store.Clock.Now(), Key: key}
			asked[i] = in.cluster.Ask(n, op, q.AppendRead(nil), nil, deadline)
		}
	}
	return asked
}

// collect waits for the answers to askAll.
func collect(ctx context.Context, asked []<-chan cluster.Answer, deadline time.Time) []cluster.Answer {
	answers := make([]cluster.Answer, len(asked))
	for i, answer := range asked {
		a, err := cluster.Answer{}, errs.Down
		if answer != nil {
			a, err = run.Wait(ctx, deadline, answer)
		}
		if a.Err = cmp.Or(err, a.Err); a.Err == errs.Invalid && a.Body == nil { // it has no handler
			a.Err = errs.Older
		}
		answers[i] = a
	}
	return answers
}
