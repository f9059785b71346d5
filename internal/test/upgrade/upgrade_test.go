//go:build unix

// Package upgrade holds the present version to what users of the released ones were
// promised: their programs build, their directories open whole, and nodes of both
// versions are one cluster while it is upgraded.
package upgrade

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
)

func TestUpgrade(t *testing.T) {
	skipUnlessThorough(t)
	first, second := buildReleased(t, "0.1.0", "main.go"), buildReleased(t, "0.2.0", "main.go", "changes.go")
	third := buildReleased(t, "0.3.0", "main.go", "changes.go", "strong.go")
	fourth := buildReleased(t, "0.4.0", "main.go", "changes.go", "strong.go")
	after := buildWith(t, root, "main.go", "changes.go", "strong.go")
	for _, s := range []struct {
		name    string
		before  build
		test    func(t *testing.T, before, after build)
		torture bool
	}{
		{"0.1.0 lone node", first, testLoneNode, false},
		{"0.1.0 cluster", first, testCluster, false},
		{"0.1.0 client", first, testClient, false},
		{"0.1.0 waiting joiners", first, testWaitingJoiners, false},
		{"0.1.0 refused changes", first, testRefusedChanges, false},
		{"0.1.0 lone node grows", first, testLoneNodeGrows, false},
		{"0.1.0 dead old member", first, testDeadOldMember, false},
		{"0.1.0 frozen old member", first, testFrozenOldMember, true},
		{"0.1.0 lost disks", first, testLostDisks, true},
		{"0.1.0 late downgrade", first, testLateDowngrade, true},
		{"0.1.0 stripped values", first, testStrippedDowngrade, true},
		{"0.1.0 checkpoints", first, testCheckpoints, false},
		{"0.2.0 lone node", second, testLoneNode, false},
		{"0.2.0 cluster", second, testGrownCluster, false},
		{"0.2.0 checkpoints", second, testCheckpoints, false},
		{"0.2.0 watch", second, testWatchDuringUpgrade, false},
		{"0.2.0 new cluster", second, testNewCluster, false},
		{"0.2.0 format 3 begins", second, testFormat3Begins, false},
		{"0.2.0 cluster in format 1", second, testCluster, true},
		{"0.3.0 lone node", third, testLoneNode, false},
		{"0.3.0 cluster", third, testGrownCluster, false},
		{"0.3.0 checkpoints", third, testCheckpoints, false},
		{"0.3.0 first state of a watch", third, testFirstState, false},
		{"0.3.0 stripped values", third, testStrippedDowngrade, false},
		{"0.3.0 format 4 begins", third, testFormat4Begins, false},
		{"0.3.0 new cluster", third, testNewCluster, true},
		{"0.3.0 busy key", third, testBusyKey, false},
		{"0.3.0 conditions and locks", third, testExclusion, false},
		{"0.4.0 lone node", fourth, testLoneNode, false},
		{"0.4.0 cluster", fourth, testGrownCluster, false},
		{"0.4.0 checkpoints", fourth, testCheckpoints, false},
		{"0.4.0 busy key", fourth, testBusyKey, false},
		{"0.4.0 conditions and locks", fourth, testExclusion, false},
	} {
		t.Run(s.name, func(t *testing.T) {
			if s.torture && !effort.Torture() {
				t.Skip("runs with KVSTORE_TORTURE=1")
			}
			t.Parallel()
			s.test(t, s.before, after)
		})
	}
}

// A lone node's directory, closed or killed, opens whole in the new version; and the old one
// opens what the new one has written.
func testLoneNode(t *testing.T, before, after build) {
	n := &node{Dir: t.TempDir(), ID: "lone", Memory: 32 << 20}
	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	closed := fill(t, n, "closed")
	n.stop(t)
	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	killed := fill(t, n, "killed")
	n.kill()

	n.start(t, after)
	n.must(t, question{Do: "ready", Delta: 1})
	closed.check(t, n)
	killed.check(t, n)
	later := fill(t, n, "later")
	n.stop(t)

	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	closed.check(t, n)
	killed.check(t, n)
	later.check(t, n)
	n.stop(t)
}

// The members of a cluster are upgraded one after the other under load, one of them is taken
// back to the old version and upgraded again. No acknowledged write is lost and counts are exact.
func testCluster(t *testing.T, before, after build) {
	nodes := cluster(t, 3)
	startAll(t, nodes, before)
	all := []contents{fill(t, nodes[0], "old")}

	finish := load(t, nodes)
	change := func(n *node, b build, name string) {
		t.Helper()
		roll(t, nodes, b, n)
		all = append(all, fill(t, n, name))
		for _, c := range all {
			for _, other := range nodes {
				c.check(t, other)
			}
		}
	}
	change(nodes[1], after, "first new")
	change(nodes[1], before, "taken back")
	change(nodes[1], after, "new again")
	change(nodes[0], after, "second new")
	change(nodes[2], after, "all new")
	finish()
	for _, n := range nodes {
		n.must(t, question{Do: "repair"})
	}
	for _, n := range nodes {
		n.stop(t)
	}
}
