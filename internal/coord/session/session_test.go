package session

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

func upTo(stamp uint64) vclock.Version {
	return vclock.Version{Past: vclock.History{Floor: vclock.Dot{Stamp: stamp, Actor: 1}}}
}

func TestASessionDoesNotGoBack(t *testing.T) {
	s := FromContext(NewContext(t.Context()))
	s.MarkVersionSeen("k", upTo(5))
	s.MarkVersionSeen("k", upTo(3))
	require.False(t, s.IsVersionFreshEnough("k", upTo(4)))
	require.True(t, s.IsVersionFreshEnough("k", upTo(5)))
	require.True(t, s.IsVersionFreshEnough("other", upTo(1)))
}

func TestAFullSessionKeepsItsKeys(t *testing.T) {
	s := FromContext(NewContext(t.Context()))
	for i := range maxSessionKeys {
		s.MarkVersionSeen(strconv.Itoa(i), upTo(5))
	}
	require.False(t, s.CanTrack("new"))
	require.True(t, s.CanTrack("0"))
}

func TestAnExcerptGoesThereAndBack(t *testing.T) {
	client := NewContext(t.Context())
	FromContext(client).MarkVersionSeen("k", upTo(5))

	node := CopyKeyHistories(client, []string{"k"}).NewSessionContext(t.Context())
	require.False(t, FromContext(node).IsVersionFreshEnough("k", upTo(4)))
	require.False(t, FromContext(node).CanTrack("other"))

	FromContext(node).MarkVersionSeen("k", upTo(7))
	CopyKeyHistories(node, []string{"k"}).MergeIntoSession(client)
	require.EqualValues(t, 7, FromContext(client).HighestSeenDot("k").Stamp)
}
