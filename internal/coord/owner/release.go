package owner

import (
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// recentReleases are the prepares that were released last. A release can overtake its prepare:
//
//  1. Owner B keeps a prepare of proposer A back, until it knows A's epoch or has synced the ceiling of its ballots.
//  2. Another owner refuses the prepare, and A releases it. B finds nothing to release.
//  3. B promises the ballot. It holds the key although no record will come, and each such ballot adds to the wait of the next.
//
// TestSimReleaseBeforePrepare stages this. Only progress rests on these slots, so a later release may take one over.
type recentReleases [256]atomic.Uint64

func (r *recentReleases) slot(p *paxos.Prepare) *atomic.Uint64 { return &r[p.ID%uint64(len(r))] }

func (r *recentReleases) add(p *paxos.Prepare) { r.slot(p).Store(p.ID ^ p.Ballot) }

func (r *recentReleases) has(p *paxos.Prepare) bool { return r.slot(p).Load() == p.ID^p.Ballot }

// Release takes back a prepare whose proposer will never send a record under its ballot, also if the prepare has yet to come.
func (o *Owner) Release(p *paxos.Prepare) {
	o.released.add(p)
	o.store.Ballots.Release(run.Now(), p)
}

func (o *Owner) serveRelease(r cluster.Request) {
	q, p, err := paxos.DecodePrepare(r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) != nil {
		o.Release(&p)
		r.Answer(replica.OK)
	}
}
