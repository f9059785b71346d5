package owner

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// withdrawnPaxosPrepares is a fixed-size hash table of the Paxos prepares that proposers have recently withdrawn.
// It is needed because a withdrawal can overtake its prepare:
//
//  1. Owner B delays a prepare from proposer A, while B learns A's epoch or waits for a disk sync.
//  2. Another owner refuses the prepare, so A withdraws it. B has no promise to withdraw yet.
//  3. B promises the ballot. No proposal will follow, but the ballot's lease on the key delays later ballots.
//
// TestSimReleaseBeforePrepare reproduces this. Forgetting a withdrawal only causes such a delay, so a new entry may
// safely overwrite an old one.
type withdrawnPaxosPrepares [256]atomic.Uint64

func (r *withdrawnPaxosPrepares) slot(p *paxos.Prepare) *atomic.Uint64 {
	return &r[p.ID%uint64(len(r))]
}

func (r *withdrawnPaxosPrepares) add(p *paxos.Prepare) { r.slot(p).Store(p.ID ^ p.Ballot) }

func (r *withdrawnPaxosPrepares) has(p *paxos.Prepare) bool { return r.slot(p).Load() == p.ID^p.Ballot }

// WithdrawPaxosPrepare withdraws a Paxos prepare whose proposer will never send an accept for that ballot. It works even
// if the prepare has not arrived yet.
func (o *Owner) WithdrawPaxosPrepare(p *paxos.Prepare) {
	o.released.add(p)
	o.store.Ballots.WithdrawPrepare(time.Now(), p)
}

func (o *Owner) serveWithdrawPaxosPrepare(r cluster.Request) {
	q, p, err := paxos.DecodePrepare(r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) != nil {
		o.WithdrawPaxosPrepare(&p)
		r.ReplyWithStatus(replica.OK)
	}
}
