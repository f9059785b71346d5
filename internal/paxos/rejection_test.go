package paxos

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func TestObjection(t *testing.T) {
	write, later := vclock.Dot{Stamp: ballotOf(1) + 5, Actor: 7}, vclock.Dot{Stamp: ballotOf(2) + 9, Actor: 8}
	promise := func(a *Acceptor) { ask(a, new([]uint64), key, ballotOf(2)) }
	builtOn := replica.FromSet(new(Proposal).BuildRecordAndMarkSent(&PrepareResult{Ballot: ballotOf(2), Set: vclock.Plain(vclock.Sibling{Dot: write})}, ProposedValue{}))
	above := BallotAbove(later.Stamp, 0)
	for name, c := range map[string]struct {
		before      func(*Acceptor)
		newer, want vclock.Dot
	}{
		"a vote":                        {func(*Acceptor) {}, vclock.Dot{}, vclock.Dot{}},
		"a later plain write":           {func(*Acceptor) {}, later, later},
		"a promise":                     {promise, vclock.Dot{}, WriteIDForBallot(ballotOf(2) + uint64(WasVisible))},
		"a promise, then a plain write": {promise, later, WriteIDForBallot(above)},
		"a promise that has been swept": {func(a *Acceptor) { promise(a); a.ForgetPromises(now, slices.Concat(a.Promises())) }, later, WriteIDForBallot(above)},
		"a strong write began with it":  {func(a *Acceptor) { a.MarkParentWrite(token, ParentWriteID(&builtOn)) }, later, WriteIDForBallot(above + uint64(WasVisible))},
		"the owner has crashed since":   {func(a *Acceptor) { a.RaiseRangePromise(token, token, ballotOf(2)+1) }, later, WriteIDForBallot(above + uint64(VisibilityUnknown))},
		"a table was unreadable":        {func(a *Acceptor) { a.MarkVisibilityUnknown(write.Stamp + 1) }, later, WriteIDForBallot(above + uint64(VisibilityUnknown))},
		"the owner has restarted since": {func(a *Acceptor) { a.SetRestartTimestamp(write.Stamp) }, later, WriteIDForBallot(above + uint64(VisibilityUnknown))},
		"a read has had it stored earlier": {func(a *Acceptor) { a.MarkWriteReceivedIndirectly(token, write); promise(a) },
			later, vclock.Dot{}},
		"but not in time for a ballot": {func(a *Acceptor) { promise(a); a.MarkWriteReceivedIndirectly(token, write) }, later, WriteIDForBallot(above + uint64(WasVisible))},
	} {
		a := new(Acceptor)
		c.before(a)
		require.Equal(t, c.want, a.AckOrRejectWrite(token, write, c.newer, clock), name)
	}

	a, accept := new(Acceptor), WriteIDForBallot(ballotOf(1))
	require.Equal(t, SupersededUnseen, DecodeWriteVisibility(a.AckOrRejectWrite(token, accept, later, clock)))
	causal := vclock.Dot{Stamp: later.Stamp, Actor: 9}
	require.Equal(t, WriteIDForBallot(above), a.AckOrRejectWrite(token, accept, causal, clock), "it stands beside a causal write")
	a.MarkWriteReceivedIndirectly(token, accept)
	require.Equal(t, WriteIDForBallot(above), a.AckOrRejectWrite(token, accept, later, clock), "it may have been read here")
	a = new(Acceptor)
	a.SetRestartTimestamp(accept.Stamp)
	require.Equal(t, WriteIDForBallot(above), a.AckOrRejectWrite(token, accept, later, clock), "or before the start")
	require.Equal(t, NeverVisible, DecodeWriteVisibility(later), "version 0.3.0 does not tell of the ballots in between")
}

// TestOvertakenWriteIsLost: a plain write hides the fate of a proposal, unless that was never exposed.
func TestOvertakenWriteIsLost(t *testing.T) {
	var p Proposal
	overwritten := &PrepareResult{Set: vclock.Plain(vclock.Sibling{Dot: vclock.Dot{Stamp: ballotOf(3), Actor: 7}})}
	for i, step := range []struct {
		overtaken bool
		want      WriteOutcome
	}{{true, Lost}, {false, Overwritten}, {true, Overwritten}} {
		p.MarkWriteSent(ballotOf(uint8(i)))
		if step.overtaken {
			p.MarkLastAttemptNeverVisible()
		}
		fate, _ := p.Outcome(overwritten)
		require.Equal(t, step.want, fate, "ballot %d", i)
	}
}

func TestAVoteIsRepeatedUntilAStrongWriteIsBuiltOnIt(t *testing.T) {
	var a Acceptor
	write, later := vclock.Dot{Stamp: ballotOf(1) + 1, Actor: 4}, vclock.Dot{Stamp: ballotOf(3) + 1, Actor: 8}
	require.Zero(t, a.AckOrRejectWrite(token, write, vclock.Dot{}, clock))
	require.Zero(t, a.AckOrRejectWrite(token, write, later, clock))
	a.MarkParentWrite(token, write)
	require.Equal(t, WasVisible, DecodeWriteVisibility(a.AckOrRejectWrite(token, write, later, clock)))
}

func TestTracesTellWritesOfOneStampApart(t *testing.T) {
	var used recentWriteSet
	write := vclock.Dot{Stamp: 1000, Actor: 4}
	for other := range uint64(20 << recentWriteSlotBits) { // until every slot has the stamp
		used.add(token+1+other, write)
	}
	require.Equal(t, VisibilityUnknown, used.lookup(token, write))
	require.Equal(t, NeverVisible, used.lookup(token, vclock.Dot{Stamp: write.Stamp + 1, Actor: 4}))
	used.add(token, write)
	require.Equal(t, WasVisible, used.lookup(token, write))
}

func TestObjectionDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts  writeConflict
		answer writeConflictResponse
		use    WriteVisibility
	}{
		"a put came first":                   {writeConflict{superseded: true}, rejectWithWrite, NeverVisible},
		"an Update came first":               {writeConflict{superseded: true, hasHigherBallot: true}, rejectWithBallot, NeverVisible},
		"only a promise came first":          {writeConflict{hasHigherBallot: true}, rejectWithBallot, WasVisible},
		"the write comes again":              {writeConflict{superseded: true, hasHigherBallot: true, voted: true}, repeatVote, NeverVisible},
		"after a read has brought it":        {writeConflict{superseded: true, seenThroughRepair: WasVisible}, repeatVote, NeverVisible},
		"after an Update was built on it":    {writeConflict{superseded: true, voted: true, seenByPaxos: WasVisible}, rejectWithBallot, WasVisible},
		"that Update came before it":         {writeConflict{superseded: true, seenByPaxos: WasVisible}, rejectWithBallot, WasVisible},
		"the owner has crashed since":        {writeConflict{superseded: true, hasHigherBallot: true, mayHaveForgotten: true}, rejectWithBallot, VisibilityUnknown},
		"other parent writes have its slots": {writeConflict{superseded: true, hasHigherBallot: true, seenByPaxos: VisibilityUnknown}, rejectWithBallot, VisibilityUnknown},
		"other copies have its slots":        {writeConflict{superseded: true, hasHigherBallot: true, seenThroughRepair: VisibilityUnknown}, rejectWithBallot, VisibilityUnknown},
		"a put has overtaken a ballot":       {writeConflict{isPaxosWrite: true, superseded: true}, rejectWithBallot, SupersededUnseen},
		"which repair had brought":           {writeConflict{isPaxosWrite: true, superseded: true, seenThroughRepair: WasVisible}, rejectWithBallot, NeverVisible},
		"a ballot is preempted":              {writeConflict{isPaxosWrite: true, hasHigherBallot: true, voted: true}, rejectWithBallot, NeverVisible},
	} {
		answer, use := c.facts.chooseResponse()
		require.Equal(t, c.answer, answer, name)
		require.Equal(t, c.use, use, name)
	}
}
