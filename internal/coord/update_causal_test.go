package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func TestHasUnreadBallot(t *testing.T) {
	put := vclock.Dot{Stamp: 600, Actor: 1}
	lower := paxos.WriteIDForBallot(128)
	ballot := paxos.WriteIDForBallot(256)
	higher := paxos.WriteIDForBallot(512)
	read := vclock.History{}.Add(ballot)
	for name, test := range map[string]struct {
		h, read vclock.History
		want    bool
	}{
		"a causal put":                 {read.Add(put), read, false},
		"a plain put":                  {vclock.History{Floor: put}, read, false},
		"a lower causal ballot":        {vclock.History{}.Add(lower), read, false},
		"a higher causal ballot":       {read.Add(higher), read, true},
		"the floor of a higher ballot": {vclock.History{Floor: higher}, read, true},
		"the floor of a lower ballot":  {vclock.History{Floor: lower}, read, true},
		"a floor that was read":        {vclock.History{Floor: ballot}, vclock.History{Floor: ballot}, false},
	} {
		require.Equal(t, test.want, hasUnreadBallot(test.h, test.read), name)
	}
}

// An owner reports a conflict with an unknown outcome if it has stored an earlier attempt of the write.
func TestConflictOfCausalUpdateOmitsAnUnreadBallot(t *testing.T) {
	read := replica.Record{Dot: vclock.Dot{Stamp: 100, Actor: 1}, Value: []byte("read")}
	put := replica.Record{Dot: vclock.Dot{Stamp: 600, Actor: 1}, Value: []byte("put")}
	proposal := replica.Record{Dot: paxos.WriteIDForBallot(256), Value: []byte("proposal")}
	for name, test := range map[string]struct{ shown, want replica.Record }{
		"a put":      {put, put},
		"a proposal": {proposal, read},
	} {
		u := causalUpdate{held: read}
		err := u.toUpdateError(&ConflictError{Held: test.shown, Unknown: true})
		require.Equal(t, &ConflictError{Held: test.want, Unknown: true}, err, name)
	}
}
