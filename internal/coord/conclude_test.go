package coord

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

const ownNode = 7

// sendWrite has one of the calls of a queue write on what a ballot has found, and gives the batch when it is sent.
func sendWrite(q *strongCallQueue, c *strongCall, ballot uint64, found vclock.Set) *paxosBatch {
	b := &paxosBatch{calls: []*strongCall{c}, found: paxos.PrepareResult{Ballot: ballot, Set: found}}
	b.Ballot, b.pending = ballot, paxos.NewBatchRecordBuilder(b.found, ownNode, 0)
	c.decidedIn, c.out.wrote = b, b.addPendingWrite(paxos.ProposedValue{})
	b.markWritesSentLocked(q)
	return b
}

func queueOf(calls int) *strongCallQueue {
	q := new(strongCallQueue)
	for range calls {
		q.calls = append(q.calls, &strongCall{queue: q, proposal: paxos.Proposal{Node: ownNode}})
	}
	return q
}

func fateOf(c *strongCall, found vclock.Set) paxos.WriteOutcome {
	fate, _ := c.proposal.Outcome(&paxos.PrepareResult{Set: found})
	return fate
}

// TestCallThatSitsOutABatchLosesItsReceipt: the second call builds on the write of the first one, and its receipt
// takes the place of that one's. The first call must not conclude that its write is lost.
func TestCallThatSitsOutABatchLosesItsReceipt(t *testing.T) {
	q := queueOf(2)
	first := *sendWrite(q, q.calls[0], 1000, vclock.Set{}).lastWrite
	require.Equal(t, paxos.Applied, fateOf(q.calls[0], first))
	second := *sendWrite(q, q.calls[1], 2000, first).lastWrite
	require.Equal(t, paxos.Unknown, fateOf(q.calls[0], second))
	require.Equal(t, paxos.Applied, fateOf(q.calls[1], second))
}

// TestOvertakenWriteIsLostOnlyOnAPlainValue: a majority has said Overtaken, and the next ballot finds a put.
func TestOvertakenWriteIsLostOnlyOnAPlainValue(t *testing.T) {
	old := vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}}
	put := vclock.Plain(vclock.Sibling{Dot: vclock.Dot{Stamp: 1500, Actor: 4}})
	for name, c := range map[string]struct {
		found     vclock.Set
		overtaken bool
		want      paxos.WriteOutcome
	}{
		"no value":       {vclock.Set{}, true, paxos.Lost},
		"a plain value":  {vclock.Plain(old), true, paxos.Lost},
		"a causal value": {vclock.Set{}.Write(vclock.History{}, old), true, paxos.Overwritten},
		"only preempted": {vclock.Plain(old), false, paxos.Overwritten},
	} {
		q := queueOf(1)
		b := sendWrite(q, q.calls[0], 1000, c.found)
		b.supersededUnseen = c.overtaken
		b.recordFailedAcceptLocked(q, true)
		require.Equal(t, c.want, fateOf(q.calls[0], put), name)
		require.True(t, q.calls[0].failure.Unknown, name)
	}
}

// openBatch gives a queue whose calls all share a ballot that is promised. The first one has the turn, and each decides so.
func openBatch(decisions ...func() error) *strongCallQueue {
	coordinator, q := new(Coordinator), queueOf(len(decisions))
	for i, c := range q.calls {
		c.coord, c.turn = coordinator, run.NewSignal()
		c.ctx, c.deadline = context.Background(), time.Now().Add(time.Hour)
		c.decide = func(*paxos.PrepareResult, time.Time) (strongCallIntent, error) {
			return strongCallIntent{}, decisions[i]()
		}
	}
	// The batch never becomes too old for further calls.
	q.batch = &paxosBatch{calls: slices.Clone(q.calls), began: time.Now().Add(time.Hour)}
	q.batch.view, q.active = new(cluster.View), q.calls[0]
	return q
}

func agrees() error { return nil }

func TestCallIsWokenOnlyForItsFunction(t *testing.T) {
	q := openBatch(agrees, agrees, agrees)
	q.calls[2].runsFunction = true
	for range q.calls {
		require.NoError(t, q.calls[0].runNextPaxosStep())
	}
	require.Same(t, q.batch, q.calls[1].decidedIn)
	require.Empty(t, q.calls[1].turn)
	require.Nil(t, q.calls[2].decidedIn)
	require.Same(t, q.calls[2], q.active)
}

func TestRefusalEndsOnlyItsOwnCall(t *testing.T) {
	q := openBatch(agrees, func() error { return errOutcomeUnknown }, agrees)
	first, refused, last := q.calls[0], q.calls[1], q.calls[2]
	require.NoError(t, first.runNextPaxosStep())
	require.NoError(t, first.runNextPaxosStep())
	require.Equal(t, errOutcomeUnknown, refused.enqueueAndRunPaxos())
	require.Same(t, first, q.active)
	require.NoError(t, first.runNextPaxosStep())
	require.Same(t, q.batch, last.decidedIn)
}

// TestCallStaysWhileAnotherDecidesForIt: the decision reads the value that the caller has given, who may change it after the call.
func TestCallStaysWhileAnotherDecidesForIt(t *testing.T) {
	var q *strongCallQueue
	q = openBatch(agrees, func() error {
		mayLeave := q.calls[1].leaveMu.TryLock()
		require.False(t, mayLeave)
		return nil
	}, func() error {
		t.Error("a call that has left has decided")
		return nil
	})
	q.calls[1].chooseWriteForQueuedCall(q.batch)

	gone := q.calls[2]
	gone.leaveQueue()
	gone.chooseWriteForQueuedCall(q.batch)
}

// TestNextBatchAwaitsEndedCalls: a call that has missed a batch gets the turn when the last call of that batch has left,
// in whichever order they wake up. The first ones may have come back by then.
func TestNextBatchAwaitsEndedCalls(t *testing.T) {
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		coordinator, q, b := new(Coordinator), queueOf(3), new(paxosBatch)
		for _, c := range q.calls {
			c.coord, c.turn = coordinator, run.NewSignal()
		}
		waiting := q.calls[0]
		b.calls = slices.Clone(q.calls[1:])
		for _, c := range b.calls {
			c.decidedIn = b
		}
		b.deliverResultsLocked(q, vclock.Set{})
		(&paxosPhaseRunner{coord: coordinator, queue: q}).wakeNextCall(b, nil)
		for _, i := range order {
			require.True(t, q.active.ended)
			b.calls[i].leaveQueue()
		}
		require.Same(t, waiting, q.active)
	}
}

func TestExposesOriginals(t *testing.T) {
	const ballot = 128
	setAfter := func(seen vclock.History, add ...string) []byte {
		state, err := crdt.State{}.See(seen).Apply(crdt.Mutation{Kind: crdt.SetKind, Add: add}, paxos.WriteIDForBallot(ballot))
		require.NoError(t, err)
		return state.Append(nil)
	}
	original := vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}, Value: setAfter(vclock.History{}, "old")}
	found := vclock.Set{}.Write(vclock.History{}, original)
	for name, c := range map[string]struct {
		next    vclock.Sibling
		exposes bool
	}{
		"a change":       {vclock.Sibling{Value: setAfter(found.History, "new")}, false},
		"an emptied set": {paxos.NewTombstoneWithPayload(vclock.Dot{}, setAfter(found.History)), false},
		"another set":    {vclock.Sibling{Value: setAfter(vclock.History{}, "new")}, true},
		"text":           {vclock.Sibling{Value: []byte("new")}, true},
		"a delete":       {deletion.Sibling, true},
	} {
		t.Run(name, func(t *testing.T) {
			b := &paxosBatch{found: paxos.PrepareResult{Ballot: ballot, Set: found}, now: time.UnixMilli(1000)}
			b.pending = paxos.NewBatchRecordBuilder(b.found, ownNode, 0)
			next := paxos.ProposedValue{Sibling: c.next, Causal: true}
			require.Equal(t, c.exposes, b.exposesOriginals(next))
			require.False(t, b.pending.HasWrite())
			b.found.Chosen = true
			require.False(t, b.exposesOriginals(next))
		})
	}
}

// TestExpiryBesidePostponedUpdateTakesLowBallot: an Update waits for the key's causal writes to be chosen, and a later
// call of its batch finds the key expired. Under a high ballot, the delete would supersede writes that it has not seen.
func TestExpiryBesidePostponedUpdateTakesLowBallot(t *testing.T) {
	q := openBatch(agrees)
	b := q.batch
	b.found = paxos.PrepareResult{Ballot: 1000, Set: vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}})}
	b.settlesOriginals = true
	q.calls[0].decidedIn = b
	require.Equal(t, paxos.BatchSendNoOp, b.summarizeLocked(q).NextAction())
	b.expire = true
	require.Equal(t, paxos.BatchRetryLow, b.summarizeLocked(q).NextAction())
}
