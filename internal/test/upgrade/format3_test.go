//go:build (system || invariants) && unix

package upgrade

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// checkCopiesRefused requires that b refuses to open a checkpoint of n, and a directory restored from that
// checkpoint.
func (n *node) checkCopiesRefused(t *testing.T, b build) {
	t.Helper()
	checkpoint := &node{Dir: filepath.Join(t.TempDir(), "copy"), ID: n.ID, Listen: "127.0.0.1:0", Memory: n.Memory}
	restored := &node{Dir: t.TempDir(), ID: "restored", Memory: n.Memory}
	n.must(t, question{Do: "checkpoint", Value: checkpoint.Dir})
	require.NoError(t, kvstore.Restore(restored.Dir, []string{checkpoint.Dir}, &kvstore.RestoreOptions{NodeID: restored.ID, Cluster: "upgrade"}))
	checkpoint.checkIncompatible(t, b)
	restored.checkIncompatible(t, b)
}

// testNewCluster checks that the old version can neither join nor open a cluster that the new version formed.
func testNewCluster(t *testing.T, before, after build) {
	nodes := smallCluster(t, 2)
	startAll(t, nodes[:1], after)
	nodes[1].start(t, before)
	nodes[1].awaitRefusal(t, "ErrJoinRefused", "upgrade this node")
	roll(t, nodes, after, nodes[1])
	nodes[1].checkCopiesRefused(t, before)
	for _, n := range nodes {
		n.kill()
		n.checkIncompatible(t, before)
	}
}

// testFormat3Begins checks that a downgrade is possible until format 3 begins, which here happens while one member
// is down. The old version still opens that member's directory, but must then acknowledge no writes and read no
// data.
func testFormat3Begins(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	late := nodes[2]
	startAll(t, nodes, before)
	old := fill(t, nodes[0], "old")
	roll(t, nodes, after, nodes[0], nodes[1])
	for _, q := range []question{{Do: "upgrade"}, {Do: "claim", Key: "name", Value: "early"}} {
		a, err := nodes[0].ask(q)
		require.NoError(t, err)
		require.Equal(t, []string{"ErrNotReady"}, a.Kinds, q.Do)
		require.Regexp(t, `later than 0\.2\.0.*: n2$`, a.Error)
	}
	c, err := client.Dial(t.Context(), []string{late.Listen}, nil)
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Put(t.Context(), "name", nil, kvstore.IfAbsent)
	require.ErrorIs(t, err, kvstore.ErrNotReady)
	require.ErrorContains(t, err, late.ID)
	require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))

	roll(t, nodes, after, late)
	upgraded := fill(t, late, "upgraded")
	for _, n := range nodes {
		n.kill()
	}
	startAll(t, nodes, before)
	upgraded.check(t, nodes[0])

	roll(t, nodes, after, nodes...)
	late.stop(t)
	nodes[0].must(t, question{Do: "claim", Key: "name", Value: "first"})
	late.start(t, before)
	for until := time.Now().Add(2 * time.Second); time.Now().Before(until); {
		nodes[1].must(t, question{Do: "update", Key: "meanwhile", Value: "word"})
		for _, q := range []question{{Do: "put", Key: "name", Value: "second"}, {Do: "get", Key: "name"}} {
			a, err := late.ask(q)
			require.NoError(t, err)
			require.NotEmpty(t, a.Error, q.Do)
		}
	}
	nodes[1].stop(t)
	a, err := nodes[0].ask(question{Do: "put", Key: "unconfirmed", Within: time.Second})
	require.NoError(t, err)
	require.NotEmpty(t, a.Error, "the old version has made a quorum")
	nodes[1].checkIncompatible(t, before)
	nodes[1].start(t, after)

	roll(t, nodes, after, late)
	require.Equal(t, []string{"first"}, late.must(t, question{Do: "get", Key: "name"}).Values)
	old.check(t, late)
	late.checkCopiesRefused(t, before)
	late.stop(t)
	late.checkIncompatible(t, before)
}
