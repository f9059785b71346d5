package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

func TestVersionWithoutUnreadBallot(t *testing.T) {
	put := vclock.Dot{Stamp: 300, Actor: 1}
	first := paxos.WriteIDForBallot(128)
	lower := paxos.WriteIDForBallot(256)
	ballot := paxos.WriteIDForBallot(512)
	read := vclock.History{}.Add(first)
	whole := read.Add(put).Add(ballot)
	withoutBallot := read.Add(put)
	for name, test := range map[string]struct {
		value vclock.Dot
		read  vclock.History
		want  vclock.Version
	}{
		"a read has found the ballot":      {ballot, whole, vclock.Version{Past: whole}},
		"one owner has shown its value":    {ballot, read, vclock.Version{Past: read, Own: ballot}},
		"a causal put has replaced it too": {put, read, vclock.Version{Past: withoutBallot}},
	} {
		set := vclock.Set{History: whole, Siblings: []vclock.Sibling{{Dot: test.value}}}
		got := versionWithoutUnreadBallot(set, test.read)
		require.True(t, test.want.Equal(got), "%s: %v", name, got)
		require.Equal(t, test.read.Contains(lower), got.Contains(lower), name)
	}
}
