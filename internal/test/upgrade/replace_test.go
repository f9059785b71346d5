//go:build (system || invariants) && unix

package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/store"
)

// testLostDisks replaces lost disks in format 1 while one member is old and a new node waits to join. Format 2
// drops the epochs that recorded the replacements, but must still remember the replaced UIDs.
func testLostDisks(t *testing.T, before, after build) {
	nodes := smallCluster(t, 4)
	members, joiner := nodes[:3], nodes[3]
	startAll(t, members, before)
	old, keys := fill(t, members[0], "old"), newSpread("spread")
	keys.put(t, members[0], "old")
	roll(t, members, after, members[:2]...)
	finish := load(t, members[:1])
	joiner.start(t, after)

	lost := map[*node]string{}
	replace := func(n, seed *node, b build) {
		n.kill()
		lost[n], n.Dir, n.Seeds = n.Dir, t.TempDir(), []string{seed.Listen}
		n.start(t, b)
		n.must(t, question{Do: "member"})
		awaitAll(t, members)
	}
	replace(members[1], members[2], after) // an old member lets a new one in
	members[1].must(t, question{Do: "settled"})
	keys.checkShare(t, members[1])
	replace(members[2], members[0], before) // and the other way round
	joiner.awaitRefusal(t, "ErrNotReady", whyWaiting)

	members[2].stop(t)
	members[2].start(t, after)
	awaitSettled(t, nodes)
	finish()
	for _, n := range nodes {
		keys.checkShare(t, n)
	}
	old.check(t, joiner)

	joiner.stop(t)
	chain := identity(t, joiner.Dir).Chain
	require.Len(t, chain, 1)
	for n, dir := range lost {
		require.Equal(t, []uint64{identity(t, dir).UID}, chain[0].Standing(chain[0].Ring.Index(n.ID)).Former, n.ID)
	}

	found := members[1]
	found.stop(t)
	found.Dir = lost[found]
	found.start(t, after)
	found.awaitRefusal(t, "ErrJoinRefused", "has taken this one's place")
}

func identity(t *testing.T, dir string) store.Identity {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, "identity"))
	require.NoError(t, err)
	id, err := store.DecodeIdentity(b)
	require.NoError(t, err)
	return id
}
