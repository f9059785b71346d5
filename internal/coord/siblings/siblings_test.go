package siblings

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

func sibling(stamp uint64, deadline int64) vclock.Sibling {
	return vclock.Sibling{Dot: vclock.Dot{Stamp: stamp, Actor: 1}, Deadline: deadline, Value: []byte("v")}
}

func TestAliveAreNewestFirst(t *testing.T) {
	deleted := vclock.Sibling{Dot: vclock.Dot{Stamp: 4, Actor: 1}, Tombstone: true}
	set := vclock.Set{Siblings: []vclock.Sibling{sibling(1, 0), sibling(2, 1000), sibling(3, 1001), deleted}}
	require.Equal(t, []vclock.Sibling{sibling(3, 1001), sibling(1, 0)}, LiveValues(set, time.UnixMilli(1000)))
}

func TestLastDeadline(t *testing.T) {
	require.EqualValues(t, 9, LatestExpiryMillis([]vclock.Sibling{sibling(1, 9), sibling(2, 5)}))
	require.Zero(t, LatestExpiryMillis([]vclock.Sibling{sibling(1, 9), sibling(2, 0)}))
}

func TestExpiredSiblingsMakeRoom(t *testing.T) {
	var set vclock.Set
	early, late := time.UnixMilli(1), time.UnixMilli(1000)
	for i := range uint64(MaxSiblings) {
		var err error
		set, _, err = ReplaceSeenSiblings(set, vclock.Version{}, sibling(i+1, 1000), early, early)
		require.NoError(t, err)
	}
	_, _, err := ReplaceSeenSiblings(set, vclock.Version{}, sibling(500, 0), early, early)
	require.ErrorIs(t, err, errs.TooManySiblings)

	set, _, err = ReplaceSeenSiblings(set, vclock.Version{}, sibling(500, 0), late, early)
	require.NoError(t, err)
	require.Len(t, set.Siblings, 1)
}

func TestAChangeThatABallotHasMergedLendsItNoExpiry(t *testing.T) {
	change := func(on crdt.State, d vclock.Dot) crdt.State {
		next, err := on.Apply(crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, d)
		require.NoError(t, err)
		return next
	}
	low, other := vclock.Dot{Stamp: 5, Actor: 1}, vclock.Dot{Stamp: 6, Actor: 3}
	state := change(crdt.State{}, low)
	found := paxos.PrepareResult{Ballot: 128}
	found.Set, _ = found.Set.Replace(vclock.Version{}, vclock.Sibling{Dot: low, Value: state.Append(nil)})
	next := vclock.Sibling{Value: change(state, paxos.WriteIDForBallot(found.Ballot)).Append(nil), Deadline: 1000}
	sent := found.KeepReplacedCausalSiblings(
		new(paxos.Proposal).BuildRecordAndMarkSent(&found, paxos.ProposedValue{Sibling: next, Causal: true}))
	require.Len(t, sent.Siblings, 2)
	require.EqualValues(t, 1000, LatestExpiryMillis(LiveValues(sent, time.UnixMilli(1))))
	require.Empty(t, LiveValues(sent, time.UnixMilli(1000)))
	reproposed := (&paxos.PrepareResult{Ballot: paxos.BallotAbove(found.Ballot, 1), Set: sent}).BuildNoOpRecord()
	require.Empty(t, LiveValues(reproposed, time.UnixMilli(1000)), "a no-op does not bring the change back")

	unseen, _ := vclock.Set{}.Replace(vclock.Version{}, vclock.Sibling{Dot: other, Value: change(crdt.State{}, other).Append(nil)})
	require.Len(t, LiveValues(vclock.Join(sent, unseen), time.UnixMilli(1)), 2)
}

// TestNumberStaysTakenIn: a ballot makes a counter of a number that a causal put has written, and leaves that beside it.
func TestNumberStaysTakenIn(t *testing.T) {
	number := vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}, Value: []byte("7")})
	found := paxos.PrepareResult{Ballot: paxos.BallotAbove(1, 0), Set: number}
	counter, err := crdt.State{}.See(number.History).
		Apply(crdt.Mutation{Kind: crdt.CounterKind, Delta: 8}, paxos.WriteIDForBallot(found.Ballot))
	require.NoError(t, err)
	value := paxos.ProposedValue{Sibling: vclock.Sibling{Value: counter.Append(nil), Deadline: 1000}, Causal: true}
	sent := found.KeepReplacedCausalSiblings(new(paxos.Proposal).BuildRecordAndMarkSent(&found, value))
	reproposed := (&paxos.PrepareResult{Ballot: paxos.BallotAbove(found.Ballot, 1), Set: sent}).BuildNoOpRecord()
	for _, set := range []vclock.Set{sent, reproposed} {
		require.Len(t, set.Siblings, 2)
		alive := LiveValues(set, time.Time{})
		require.Len(t, alive, 1)
		require.Equal(t, value.Value, alive[0].Value)

		later := time.UnixMilli(5000)
		require.Empty(t, LiveValues(set, later), "the number expires with the counter")
		require.True(t, AllExpired(set, later), "so a read has both deleted, or a slower clock would show the counter again")
		require.False(t, AllExpired(set, time.UnixMilli(999)))
		next, _, err := ReplaceSeenSiblings(set, vclock.Version{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 9000, Actor: 3}, Value: []byte("new")}, later, later)
		require.NoError(t, err)
		require.Len(t, LiveValues(next, later), 1, "the number stays hidden")
		require.Len(t, next.Siblings, 3, "but is kept, since the counter may not be chosen")
		reproposedAgain := (&paxos.PrepareResult{Ballot: paxos.BallotAbove(next.Max().Stamp, 1), Set: next}).BuildNoOpRecord()
		require.Len(t, LiveValues(reproposedAgain, later), 1, "the no-op of a newer value does not take the counter's place")
	}
}
