//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testHashes checks that GC horizons advance and the read digests of a large set match, whichever version most
// members run.
func testHashes(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	var elements []string
	addAndAwaitHorizon := func() {
		for _, n := range nodes {
			element := fmt.Sprintf("%03d%s", len(elements), strings.Repeat("x", 600))
			n.must(t, question{Do: "add", Key: "large", Value: element})
			elements = append(elements, element)
		}
		written := time.Now().UnixMilli()
		passed := func() bool { return nodes[0].must(t, question{Do: "horizon", Key: "large"}).Count > written }
		require.Eventually(t, passed, 3*time.Minute, 200*time.Millisecond)
	}
	total := func(metric string) (sum int64) {
		for _, n := range nodes {
			sum += n.must(t, question{Do: metric}).Count
		}
		return sum
	}
	for _, upgraded := range nodes[:2] {
		roll(t, nodes, after, upgraded)
		addAndAwaitHorizon() // The first horizon round after a start compares no checksums.
		addAndAwaitHorizon()
		digests, misses := total("digests"), total("digest misses")
		for _, n := range nodes {
			require.Equal(t, elements, n.must(t, question{Do: "elements", Key: "large"}).Values)
			// At Quorum, an owner with an equal checksum sends no digest.
			require.Equal(t, elements, n.must(t, question{Do: "elements of all", Key: "large"}).Values)
		}
		require.Greater(t, total("digests"), digests)
		require.Equal(t, misses, total("digest misses"))
	}
}
