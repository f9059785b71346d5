package coord

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestDeleteOfExpiredCounterShowsNoOlderValue: a ballot makes a counter of a number, and its proposer dies before it has
// trimmed that number away. The counter expires, and a ballot that does not find it chosen deletes it.
func TestDeleteOfExpiredCounterShowsNoOlderValue(t *testing.T) {
	number := vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}, Value: []byte("7")})
	first := paxos.PrepareResult{Ballot: paxos.BallotAbove(1, 0), Set: number}
	counter, err := crdt.State{}.See(number.History).
		Apply(crdt.Mutation{Kind: crdt.CounterKind, Delta: 8}, paxos.WriteIDForBallot(first.Ballot))
	require.NoError(t, err)
	value := paxos.ProposedValue{Sibling: vclock.Sibling{Value: counter.Append(nil), Deadline: 1000}, Causal: true}
	untrimmed := first.KeepReplacedCausalSiblings(new(paxos.Proposal).BuildRecordAndMarkSent(&first, value))

	second := paxos.PrepareResult{Ballot: paxos.BallotAbove(first.Ballot, 1), Set: untrimmed}
	d := decideToDeleteIfExpired(&second, time.UnixMilli(2000))
	require.True(t, d.expire || d.write != nil, "the counter is deleted")
	record := second.TombstoneForExpiredValues()
	if d.write != nil {
		record = new(paxos.Proposal).BuildRecordAndMarkSent(&second, *d.write)
	}
	stored := vclock.Join(untrimmed, second.KeepReplacedCausalSiblings(record))
	require.Empty(t, siblings.LiveValues(stored, time.UnixMilli(1)), "not even a slow clock finds the counter or the number")
}

// TestExpiryBesideADeleteChangesTheKey: a version that has shown a value no longer holds when that has expired, also
// if the newest write of the key is a delete that had not seen the value.
func TestExpiryBesideADeleteChangesTheKey(t *testing.T) {
	set, _ := vclock.Set{}.Replace(vclock.Version{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}, Value: []byte("v"), Deadline: 1000})
	set, _ = set.Replace(vclock.Version{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 2, Actor: 3}, Tombstone: true})
	seen := vclock.Version{Past: set.History}
	require.True(t, isCurrentVersion(seen, set, siblings.LiveValues(set, time.UnixMilli(999))))
	require.False(t, isCurrentVersion(seen, set, siblings.LiveValues(set, time.UnixMilli(1000))))
}

// A Strong read has not deleted a value that expires just after it, and so must still show the value.
func TestStrongReadShowsAValueThatHasExpiredSince(t *testing.T) {
	got := GetResult{Record: replica.Record{Dot: vclock.Dot{Stamp: 1, Actor: 1}, Value: []byte("v"), Deadline: 1000}}
	got.setTime(Strong, time.UnixMilli(500))
	require.EqualValues(t, 500, got.AsOfMillis)
	got.setTime(Strong, time.UnixMilli(2000))
	require.EqualValues(t, 999, got.AsOfMillis)
	got.setTime(Quorum, time.UnixMilli(2000))
	require.EqualValues(t, 2000, got.AsOfMillis)
}
