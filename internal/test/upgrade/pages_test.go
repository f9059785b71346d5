//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// testLargePages moves many pages from each version to the other, between nodes whose memory allows the largest.
func testLargePages(t *testing.T, before, after build) {
	const keys = 400
	value := func(i int) string {
		b := make([]byte, 50_000)
		_, _ = rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(b)
		return fmt.Sprintf("%x", b)
	}
	nodes := cluster(t, 3)
	for _, n := range nodes {
		n.Memory = 1 << 30
		n.Partitions = 4
	}
	requireCopies := func(n *node) {
		t.Helper()
		for i := range keys {
			require.Equal(t, []string{"value"}, n.must(t, question{Do: "copy", Key: fmt.Sprint(i), Value: n.ID}).Values, n.ID)
		}
	}
	startAll(t, nodes[:1], before)
	for i := range keys {
		nodes[0].must(t, question{Do: "put", Key: fmt.Sprint(i), Value: value(i)})
	}
	nodes[1].start(t, after)
	awaitSettled(t, nodes[:2])
	requireCopies(nodes[1])

	roll(t, nodes[:2], after, nodes[0])
	nodes[2].start(t, before)
	awaitSettled(t, nodes)
	requireCopies(nodes[2])

	// A rebuild has a source of each version.
	nodes[0].kill()
	require.NoError(t, os.RemoveAll(nodes[0].Dir))
	nodes[0].Seeds = []string{nodes[1].Listen}
	nodes[0].start(t, after)
	awaitSettled(t, nodes)
	requireCopies(nodes[0])
	for i := range keys {
		require.Equal(t, []string{value(i)}, nodes[0].must(t, question{Do: "get", Key: fmt.Sprint(i)}).Values)
	}
}
