package topology

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestUnreachedJoiner: a node that nobody reaches at its address does not become a member, or
// the heir of one, and keeps nobody else out. When it is reached it is let in.
func TestUnreachedJoiner(t *testing.T) {
	s := cluster(t, 1, 3)
	never := func() bool { return false }
	lost := s.add("n3", "n0:1")
	delete(s.byAddr, "n3:1")
	s.run(10*time.Second, never)
	require.Len(t, s.nodes[0].agent.Current().Members, 3)
	s.add("n4", "n0:1")
	members := func(n int) func() bool {
		return func() bool { return len(s.nodes[0].agent.Current().Members) == n }
	}
	require.True(t, s.run(10*time.Second, members(4)))
	s.byAddr["n3:1"] = lost
	require.True(t, s.run(10*time.Second, members(5)))

	before := s.nodes[0].agent.Current()
	heir := s.lose(s.nodes[1])
	delete(s.byAddr, "n1:1")
	s.run(20*time.Second, never)
	require.Equal(t, before, s.nodes[0].agent.Current())
	s.byAddr["n1:1"] = heir
	require.True(t, s.run(20*time.Second, func() bool {
		m, _ := s.nodes[0].agent.Current().Member("n1")
		return m.Is(heir.self)
	}))
	s.check()
}
