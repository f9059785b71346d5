package topology

import (
	"slices"
	"time"
)

// Pace of an agent. Every wait is drawn between half and one and a half times these.
const (
	retryFirst   = 100 * time.Millisecond // before a message is repeated; doubles
	retryMost    = 2 * time.Second        // up to here
	batchDelay   = 20 * time.Millisecond  // a joiner waits this long for company
	batchMost    = time.Second            // or up to here in a large cluster
	fenceTimeout = 2 * time.Second        // then a fenced member decides the epoch itself
	fenceMost    = 16 * time.Second       // or up to here in a large or slow cluster
	hurriedMost  = 5 * time.Second        // and up to here while a call waits
	askedTimeout = 15 * time.Second       // a joiner that stops asking is forgotten
	fetchTries   = 8                      // then a newer epoch has to be heard of again
	silentTries  = 3                      // then a fetch turns to the next peer that has a newer epoch
	deltaTries   = 3                      // then an accept carries the whole epoch
)

// failuresKept is for how many epochs a join that failed makes the members more patient.
const failuresKept = 8

// jitter draws from d/2 to 3d/2.
func (a *Agent) jitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(a.rng.Int64N(int64(d)))
}

// backoff draws the wait before try n.
func (a *Agent) backoff(n int) time.Duration {
	return a.jitter(min(retryFirst<<min(n, 10), retryMost))
}

// batchWait draws how long joiners wait for company. It grows with the members, each of which has to
// store the epoch.
func (a *Agent) batchWait() time.Duration {
	return a.jitter(min(batchDelay*time.Duration(max(a.size()/3, 1)), batchMost))
}

// fenceWait draws how long a fenced member waits for the epoch. That grows with the members, since the
// slowest must promise before the first gives up. Each join that took too long doubles it, which all
// members know by the epoch without a change that it left. So does each own attempt that was outbid.
func (a *Agent) fenceWait() time.Duration {
	wait, most := fenceTimeout*time.Duration(max(a.size()/8, 1)), fenceMost
	if a.hurried {
		wait, most = fenceTimeout, hurriedMost
	}
	for i := max(len(a.chain)-failuresKept, 1); i < len(a.chain); i++ {
		if slices.Equal(a.chain[i].Members, a.chain[i-1].Members) {
			wait *= 2
		}
	}
	return a.jitter(min(min(wait, most)<<min(a.failures, 3), fenceMost))
}

// hurry shortens the wait for the epoch when a call begins to wait too. The call goes before the joiners.
func (a *Agent) hurry() {
	if !a.fenced || a.hurried || a.cfg.Awaited == nil || !a.cfg.Awaited() {
		return
	}
	a.hurried = true
	if soon := a.now.Add(a.fenceWait()); soon.Before(a.patience) {
		a.patience = soon
	}
}

// size is the number of members, 0 before the first epoch.
func (a *Agent) size() int {
	if cur := a.Current(); cur != nil {
		return len(cur.Members)
	}
	return 0
}
