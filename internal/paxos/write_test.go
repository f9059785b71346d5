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
		"the owners have changed":          {WriteFacts{Verdict: replica.Impossible, OtherOwners: true}, WriteFollowEpoch},
		"a majority holds a newer write":   {WriteFacts{Verdict: superseded}, WriteRestamp},
		"a majority has voted even so":     {WriteFacts{Verdict: superseded, InOrder: true, MayHaveBeenRead: true}, WriteResend},
		"a read may have shown it":         {WriteFacts{Verdict: superseded, MayHaveBeenRead: true}, WriteInquire},
		"an owner has a ballot above it":   {WriteFacts{Verdict: replica.Impossible, Preempted: true, OtherOwners: true}, WriteInquire},
		"this node has promised one since": {WriteFacts{Verdict: superseded, InOrder: true, BallotAbove: true}, WriteInquire},

		"only a promise was against it":     {WriteFacts{State: Inquiring}, WriteResend},
		"an Update was built on it":         {WriteFacts{State: Inquiring, Covered: true, Outcome: Applied}, WriteReplicate},
		"an Update has not seen it":         {WriteFacts{State: Inquiring, Covered: true, Outcome: Lost}, WriteRemake},
		"Updates keep superseding it":       {WriteFacts{State: Inquiring, Covered: true, Outcome: Lost, Remakes: MaxRemakes}, WritePropose},
		"a causal write has hidden which":   {WriteFacts{State: Inquiring, Covered: true, Outcome: Unknown, ParentStatus: Used}, WriteGiveUp},
		"a put has replaced it":             {WriteFacts{State: Inquiring, Covered: true, Outcome: Overwritten}, WriteTrace},
		"and a majority had it before that": {WriteFacts{State: Inquiring, Covered: true, Outcome: Overwritten, ParentStatus: Used}, WriteReplicate},

		"owners repeat their votes":     {WriteFacts{State: Tracing, Verdict: replica.Done}, WriteAcknowledge},
		"a majority has had it":         {WriteFacts{State: Tracing, Preempted: true, ParentStatus: Used}, WriteReplicate},
		"a majority has not":            {WriteFacts{State: Tracing, Preempted: true, ParentStatus: Unused}, WriteRemake},
		"the owners have forgotten":     {WriteFacts{State: Tracing, Verdict: superseded, MetBallot: true, ParentStatus: Untraced}, WriteGiveUp},
		"but it has never met a ballot": {WriteFacts{State: Tracing, Verdict: superseded, ParentStatus: Untraced}, WriteRestamp},
		"the owners change meanwhile":   {WriteFacts{State: Tracing, Verdict: replica.Impossible, OtherOwners: true}, WriteFollowEpoch},
	} {
		require.Equal(t, c.want, c.facts.Next(), name)
	}
}
