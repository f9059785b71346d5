package store

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestLateAcceptAfterItsCopy delivers a copy of a Paxos write, then a newer put, and then the proposer's own request.
// If readers could see the copy, the owner must not answer SupersededUnseen, on which the proposer repeats its change.
func TestLateAcceptAfterItsCopy(t *testing.T) {
	type records struct{ proposal, earlierProposal, causal, causalWithProposal, put replica.Record }
	for _, c := range []struct {
		name    string
		copies  func(r records) []replica.Record
		visible bool
	}{
		{"no copy", func(records) []replica.Record { return nil }, false},
		{"an earlier ballot", func(r records) []replica.Record { return []replica.Record{r.earlierProposal} }, false},
		{"by itself", func(r records) []replica.Record { return []replica.Record{r.proposal} }, true},
		{"inside a causal record", func(r records) []replica.Record { return []replica.Record{r.causalWithProposal} }, true},
		{"after a causal write", func(r records) []replica.Record { return []replica.Record{r.causal, r.proposal} }, true},
	} {
		for _, route := range []struct {
			name   string
			origin WriteOrigin
			source replica.Source
			age    time.Duration
		}{
			{"read repair", Remote, replica.ReadRepair, 0},
			{"exchange", Background, replica.Exchanged, 0},
			{"hint", Background, replica.Fresh, 0},
			{"old read repair", Remote, replica.ReadRepair, time.Minute},
			{"old exchange", Background, replica.Exchanged, time.Minute},
			{"old hint", Background, replica.Fresh, time.Minute},
		} {
			t.Run(c.name+"/"+route.name, func(t *testing.T) {
				t.Cleanup(invariants.StartRecordingFacts())
				s := open(t)
				enter(t, s, "abc")
				earlier := paxos.BallotAbove(s.Clock.TimestampAtNowPlus(-route.age), 0)
				ballot := paxos.BallotAbove(earlier, 0)
				causal := vclock.Sibling{Dot: vclock.Dot{Stamp: ballot + 1, Actor: 1}}
				r := records{
					proposal:           replica.FromSet(proposalOf(ballot)),
					earlierProposal:    replica.FromSet(proposalOf(earlier)),
					causal:             replica.FromSet(vclock.Set{}.Write(vclock.History{}, causal)),
					causalWithProposal: replica.FromSet(proposalOf(ballot).Write(vclock.History{}, causal)),
					put:                replica.Record{Dot: vclock.Dot{Stamp: ballot + 2, Actor: 4}},
				}
				for _, record := range c.copies(r) {
					require.NoError(t, s.ApplyWriteAndWait(batchOf(record, route.origin, route.source)))
				}
				held, err := s.Read([]byte("k"))
				require.NoError(t, err)
				require.Equal(t, c.visible, paxos.DotOfFirstPaxosSibling(&held.Record) == r.proposal.Dot)
				require.NoError(t, s.ApplyWriteAndWait(batchOf(r.put, Remote, replica.Fresh)))

				accept := batchOf(r.proposal, Remote, replica.Fresh)
				require.Equal(t, errs.Superseded, s.ApplyWriteAndWait(accept))
				saysUnseen := paxos.DecodeWriteVisibility(accept.Answers[0].Dot) == paxos.SupersededUnseen
				require.Equal(t, !c.visible, saysUnseen)
			})
		}
	}
}

func proposalOf(ballot uint64) vclock.Set {
	return new(paxos.Proposal).BuildRecordAndMarkSent(&paxos.PrepareResult{Ballot: ballot}, paxos.ProposedValue{})
}

func batchOf(r replica.Record, origin WriteOrigin, source replica.Source) *WriteBatch {
	return &WriteBatch{Records: []replica.KeyRecord{{Key: []byte("k"), Record: r}}, Epoch: 1, Origin: origin, Source: source}
}
