package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestWriteDecision(t *testing.T) {
	const superseded = replica.Restamp
	for name, c := range map[string]struct {
		facts WriteFacts
		want  WriteStep
	}{
		"enough votes":                     {WriteFacts{Verdict: replica.Done}, WriteAcknowledge},
		"too few owners":                   {WriteFacts{Verdict: replica.Impossible}, WriteFail},
		"the time is over":                 {WriteFacts{Verdict: replica.Pending}, WriteFail},
		"the owners have changed":          {WriteFacts{Verdict: replica.Impossible, OwnersChanged: true}, WriteFollowEpoch},
		"a majority holds a newer write":   {WriteFacts{Verdict: superseded}, WriteRestamp},
		"a majority has voted even so":     {WriteFacts{Verdict: superseded, OrderedByMajority: true, MayHaveBeenRead: true}, WriteResend},
		"a read may have shown it":         {WriteFacts{Verdict: superseded, MayHaveBeenRead: true}, WriteInquire},
		"an owner has a ballot above it":   {WriteFacts{Verdict: replica.Impossible, Preempted: true, OwnersChanged: true}, WriteInquire},
		"this node has promised one since": {WriteFacts{Verdict: superseded, OrderedByMajority: true, BallotAbove: true}, WriteInquire},

		"only a promise was against it":     {WriteFacts{State: Inquiring}, WriteResend},
		"an Update was built on it":         {WriteFacts{State: Inquiring, InHistory: true, Outcome: Applied}, WriteReplicate},
		"an Update has not seen it":         {WriteFacts{State: Inquiring, InHistory: true, Outcome: Lost}, WriteRetryAboveBallot},
		"Updates keep superseding it":       {WriteFacts{State: Inquiring, InHistory: true, Outcome: Lost, BallotRetries: MaxBallotRetries}, WritePropose},
		"a causal write has hidden which":   {WriteFacts{State: Inquiring, InHistory: true, Outcome: Unknown, Visibility: WasVisible}, WriteGiveUp},
		"a put has replaced it":             {WriteFacts{State: Inquiring, InHistory: true, Outcome: Overwritten}, WriteTrace},
		"and a majority had it before that": {WriteFacts{State: Inquiring, InHistory: true, Outcome: Overwritten, Visibility: WasVisible}, WriteReplicate},

		"owners repeat their votes":     {WriteFacts{State: Tracing, Verdict: replica.Done}, WriteAcknowledge},
		"a majority has had it":         {WriteFacts{State: Tracing, Preempted: true, Visibility: WasVisible}, WriteReplicate},
		"a majority has not":            {WriteFacts{State: Tracing, Preempted: true, Visibility: NeverVisible}, WriteRetryAboveBallot},
		"the owners have forgotten":     {WriteFacts{State: Tracing, Verdict: superseded, MetBallot: true, Visibility: VisibilityUnknown}, WriteGiveUp},
		"but it has never met a ballot": {WriteFacts{State: Tracing, Verdict: superseded, Visibility: VisibilityUnknown}, WriteRestamp},
		"the owners change meanwhile":   {WriteFacts{State: Tracing, Verdict: replica.Impossible, OwnersChanged: true}, WriteFollowEpoch},
	} {
		require.Equal(t, c.want, c.facts.NextStep(), name)
	}
}
