//go:build (system || invariants) && unix

package upgrade

import "testing"

// testFormat4Begins checks that Upgrade still allows a downgrade while a member runs 0.3.0, and prevents it once
// none does.
func testFormat4Begins(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	old := fill(t, nodes[0], "old")
	roll(t, nodes, after, nodes[0], nodes[1])
	nodes[0].must(t, question{Do: "upgrade"})
	roll(t, nodes, before, nodes[0])

	roll(t, nodes, after, nodes[0], nodes[2])
	nodes[2].must(t, question{Do: "upgrade"})
	old.check(t, nodes[2])
	nodes[2].checkCopiesRefused(t, before)
	nodes[2].stop(t)
	nodes[2].checkIncompatible(t, before)
}
