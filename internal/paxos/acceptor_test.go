package paxos

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// ask makes a prepare that holds its key for a second, and notes its ballot once that is promised.
func ask(a *Acceptor, promised *[]uint64, key string, ballot uint64) *Prepare {
	p := &Prepare{Key: key, Token: token, Ballot: ballot, ID: ballot, Lease: time.Second}
	p.Decided = func(status replica.Status, _ uint64) {
		if status == replica.OK {
			*promised = append(*promised, ballot)
		}
	}
	a.Prepare(now, p)
	return p
}

func clock() time.Time { return now }

// TestBallotsTakeTurns: a lease ends with its record, its release or its time, and the lowest ballot is next.
func TestBallotsTakeTurns(t *testing.T) {
	var a Acceptor
	var promised []uint64
	prepares := map[uint64]*Prepare{}
	for _, ballot := range []uint64{20, 60, 10, 40, 30, 50} {
		prepares[ballot] = ask(&a, &promised, key, ballot)
	}
	free := a.LeaseEndSignal(token, []byte(key), clock)
	a.WithdrawPrepare(now, prepares[50])
	require.Equal(t, []uint64{20}, promised)
	require.Equal(t, uint64(20), a.VoteOnWrite(token, WriteIDForBallot(10), clock))
	require.Zero(t, a.VoteOnWrite(token, WriteIDForBallot(20), clock))
	<-free
	a.WithdrawPrepare(now, prepares[30])
	a.EndExpiredLeases(now.Add(time.Second - 1))
	require.Equal(t, []uint64{20, 30, 40}, promised)
	a.EndExpiredLeases(now.Add(time.Second))
	require.Equal(t, []uint64{20, 30, 40, 60}, promised)
	require.False(t, a.HasWaiters())
	require.Equal(t, 1, a.PromiseAndWaiterCount())
}

func TestReleaseGoesBackToTheEarlierPromise(t *testing.T) {
	var a Acceptor
	var promised []uint64
	ask(&a, &promised, key, 10)
	a.EndLeasesEarly(now, func(uint64) bool { return true })
	p := ask(&a, &promised, key, 20)
	a.WithdrawPrepare(now, &Prepare{Key: key, Token: token, Ballot: 20, ID: 1}) // of another proposer, who was refused
	require.Equal(t, uint64(20), a.VoteOnWrite(token, WriteIDForBallot(5), clock))
	a.WithdrawPrepare(now, p)
	require.Equal(t, uint64(10), a.VoteOnWrite(token, WriteIDForBallot(5), clock))
}

func TestKeysOfOneTokenAreForgottenSingly(t *testing.T) {
	for forgotten := range 3 {
		var a Acceptor
		var promised []uint64
		for i, key := range []string{"a", "b", "c"} {
			ask(&a, &promised, key, uint64(30-10*i))
		}
		_, all := a.Promises()
		mark := a.PromiseSweepCount()
		a.ForgetPromises(now, all[forgotten:forgotten+1])
		require.Equal(t, 2, a.PromiseAndWaiterCount())
		for i, p := range all {
			doubts := a.AssessReadUncertainty(mark, token, []byte(p.Key), &replica.Record{}, 0, clock)
			require.True(t, doubts.PromiseDropped, "a read has overlapped the sweep")
			require.Equal(t, i != forgotten, doubts.Contested)
		}
	}
}

// TestLeaseHidesNoLapsedBallot: the first ballot's record may be at another owner, and the second may send none.
func TestLeaseHidesNoLapsedBallot(t *testing.T) {
	var a Acceptor
	var promised []uint64
	var nothing replica.Record
	lapsed := func() bool {
		return a.AssessReadUncertainty(a.PromiseSweepCount(), token, []byte(key), &nothing, 0, clock).LeaseExpired
	}
	a.MarkRecordSentToProposer(ask(&a, &promised, key, 10), &nothing, 0)
	require.False(t, lapsed())

	second := ask(&a, &promised, key, 20)
	later := now.Add(time.Minute)
	a.Prepare(later, &Prepare{Key: key, Token: token, Ballot: 30, Decided: func(replica.Status, uint64) {}})
	require.Equal(t, []uint64{10, 20}, promised)
	a.MarkRecordSentToProposer(second, &nothing, 0)
	require.True(t, lapsed())
}

// TestLateReadOfAReleasedPrepare: two proposers get one ballot in turn, and the read for the first one ends last.
func TestLateReadOfAReleasedPrepare(t *testing.T) {
	var a Acceptor
	old, put := replica.Record{Dot: vclock.Dot{Stamp: 1, Actor: 4}}, replica.Record{Dot: vclock.Dot{Stamp: 15, Actor: 4}}
	released := ask(&a, new([]uint64), key, 20)
	a.WithdrawPrepare(now, released)
	second := *released
	second.ID++
	a.Prepare(now, &second)
	a.MarkRecordSentToProposer(&second, &old, 0)
	a.MarkRecordSentToProposer(released, &put, 0)
	require.True(t, a.AssessReadUncertainty(a.PromiseSweepCount(), token, []byte(key), &put, 0, clock).Contested)
	require.False(t, a.AssessReadUncertainty(a.PromiseSweepCount(), token, []byte(key), &old, 0, clock).Contested)
}

func TestOnlyItsOwnRecordFulfilsAPromise(t *testing.T) {
	var a Acceptor
	fulfilled := func() []Promise {
		promises, _ := a.Promises()
		return promises
	}
	ask(&a, new([]uint64), "a", 20)
	ask(&a, new([]uint64), "b", 20)
	a.EndLeasesEarly(now, func(uint64) bool { return true })
	a.FindPromise(token, []byte("same token")).MarkProposalStored(20)
	ref := a.FindPromise(token, []byte("a"))
	ref.MarkProposalStored(10)
	require.Empty(t, fulfilled())

	ref.MarkProposalStored(20)
	require.Zero(t, a.VoteOnWrite(token, WriteIDForBallot(20), clock))
	swept := fulfilled()
	require.Equal(t, []Promise{{"a", token, 20}}, swept)

	ask(&a, new([]uint64), "a", 30)
	require.Empty(t, fulfilled())
	a.ForgetPromises(now, swept)
	require.Equal(t, uint64(30), a.VoteOnWrite(token, WriteIDForBallot(25), clock), "the newer promise outlasts the sweep")
}

func TestExpiredLeaseWakesAWaitingWrite(t *testing.T) {
	var a Acceptor
	ask(&a, new([]uint64), key, 10)
	ended := a.LeaseEndSignal(token, []byte(key), clock)
	a.EndExpiredLeases(now)
	require.True(t, a.HasWaiters())
	a.EndExpiredLeases(now.Add(time.Second))
	require.False(t, a.HasWaiters())
	<-ended

	_, promises := a.Promises()
	a.ForgetPromises(now, promises)
	for i := range a.shards {
		require.Empty(t, a.shards[i].awaited)
	}
}

func TestExpiredLeaseWithoutWaitersCountsAsEnded(t *testing.T) {
	var a Acceptor
	ask(&a, new([]uint64), key, 10)
	a.EndExpiredLeases(now)
	require.True(t, a.IsLeased(token, key))
	a.EndExpiredLeases(now.Add(time.Second))
	require.False(t, a.IsLeased(token, key))
}

// A record that arrives by repair ends no lease. The sweep then wakes the waiters, and must do so in a fixed order.
func TestLeasedPromiseIsAmongTheSortedOnes(t *testing.T) {
	var a Acceptor
	ask(&a, new([]uint64), key, 10)
	a.FindPromise(token, []byte(key)).MarkProposalStored(10)
	_, sorted := a.Promises()
	require.Len(t, sorted, 1)
}
