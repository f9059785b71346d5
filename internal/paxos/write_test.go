package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestWriteDecision(t *testing.T) {
	const superseded = replica.RaiseTimestamp
	for name, c := range map[string]struct {
		facts WriteAttemptSummary
		want  WriteStep
	}{
		"enough votes":                   {WriteAttemptSummary{Verdict: replica.Done}, WriteAcknowledge},
		"too few owners":                 {WriteAttemptSummary{Verdict: replica.Impossible}, WriteFail},
		"the time is over":               {WriteAttemptSummary{Verdict: replica.Pending}, WriteFail},
		"the owners have changed":        {WriteAttemptSummary{Verdict: replica.Impossible, OwnersChanged: true}, WriteFollowEpoch},
		"a majority holds a newer write": {WriteAttemptSummary{Verdict: superseded}, WriteRaiseTimestamp},
		"a majority has voted even so": {
			WriteAttemptSummary{Verdict: superseded, OrderedByMajority: true, MayHaveBeenRead: true}, WriteResend,
		},
		"a read may have shown it": {WriteAttemptSummary{Verdict: superseded, MayHaveBeenRead: true}, WriteInquire},
		"an owner has a ballot above it": {
			WriteAttemptSummary{Verdict: replica.Impossible, Preempted: true, OwnersChanged: true}, WriteInquire,
		},
		"this node has promised one since": {
			WriteAttemptSummary{Verdict: superseded, OrderedByMajority: true, BallotAbove: true}, WriteInquire,
		},

		"only a promise was against it":     {WriteAttemptSummary{State: Inquiring}, WriteResend},
		"an Update was built on it":         {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Applied}, WriteReplicate},
		"an Update has not seen it":         {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Lost}, WriteRetryAboveBallot},
		"Updates keep superseding it":       {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Lost, BallotRetries: MaxBallotRetries}, WritePropose},
		"its retries take too long":         {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Lost, TimeInConflict: maxBallotRetryTime}, WritePropose},
		"a causal write has hidden which":   {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Unknown, Visibility: WasVisible}, WriteGiveUp},
		"a put has replaced it":             {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Overwritten}, WriteTrace},
		"and a majority had it before that": {WriteAttemptSummary{State: Inquiring, InHistory: true, Outcome: Overwritten, Visibility: WasVisible}, WriteReplicate},

		"owners repeat their votes": {WriteAttemptSummary{State: Tracing, Verdict: replica.Done}, WriteAcknowledge},
		"a majority has had it":     {WriteAttemptSummary{State: Tracing, Preempted: true, Visibility: WasVisible}, WriteReplicate},
		"a majority has not": {
			WriteAttemptSummary{State: Tracing, Preempted: true, Visibility: NeverVisible}, WriteRetryAboveBallot,
		},
		"the owners have forgotten": {
			WriteAttemptSummary{State: Tracing, Verdict: superseded, MetBallot: true, Visibility: VisibilityUnknown}, WriteGiveUp,
		},
		"but it has never met a ballot": {
			WriteAttemptSummary{State: Tracing, Verdict: superseded, Visibility: VisibilityUnknown}, WriteRaiseTimestamp,
		},
		"the owners change meanwhile": {
			WriteAttemptSummary{State: Tracing, Verdict: replica.Impossible, OwnersChanged: true}, WriteFollowEpoch,
		},
	} {
		require.Equal(t, c.want, c.facts.NextStep(), name)
	}
}
