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
	s := Of(With(t.Context()))
	s.Note("k", upTo(5))
	s.Note("k", upTo(3))
	require.False(t, s.Covered("k", upTo(4)))
	require.True(t, s.Covered("k", upTo(5)))
	require.True(t, s.Covered("other", upTo(1)))
}

func TestAFullSessionKeepsItsKeys(t *testing.T) {
	s := Of(With(t.Context()))
	for i := range maxSessionKeys {
		s.Note(strconv.Itoa(i), upTo(5))
	}
	require.False(t, s.HasRoom("new"))
	require.True(t, s.HasRoom("0"))
}

func TestAnExcerptGoesThereAndBack(t *testing.T) {
	client := With(t.Context())
	Of(client).Note("k", upTo(5))

	node := ExcerptOf(client, []string{"k"}).Context(t.Context())
	require.False(t, Of(node).Covered("k", upTo(4)))
	require.False(t, Of(node).HasRoom("other"))

	Of(node).Note("k", upTo(7))
	ExcerptOf(node, []string{"k"}).AddTo(client)
	require.EqualValues(t, 7, Of(client).Max("k").Stamp)
}
