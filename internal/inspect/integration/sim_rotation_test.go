//go:build system || invariants

package integration_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// Each roll is paused for longer than members wait before they compare their secrets.
func TestSimPausedKeyRotationReportsOnlyTokensThatDiffer(t *testing.T) {
	keys := map[string]string{"n0": "old", "n1": "old", "n2": "old"}
	tokens := map[string]string{}
	runLogged(t, func(o *kvstore.Options) {
		first, second, _ := strings.Cut(keys[o.NodeID], ",")
		o.ClusterKey = []byte(strings.Repeat(first, 8))
		o.SecondClusterKey = []byte(strings.Repeat(second, 8))
		o.AdminToken = "admin" + tokens[o.NodeID]
	}, func(c *kvtest.Cluster, log *clusterLog) {
		restart := func(i int, id, with string) {
			keys[id] = with
			c.Crash(i)
			c.Restart(i)
			c.Ready()
		}
		for _, roll := range []string{"old,new", "new,old", "new"} {
			restart(0, "n0", roll)
			require.NotContains(c.T, log.after(c, 7*time.Minute), "differ", roll)
			restart(1, "n1", roll)
			restart(2, "n2", roll)
		}
		tokens["n2"] = "other"
		restart(2, "n2", "new,old")
		require.Regexp(c.T, "differ in .*AdminToken", log.after(c, 7*time.Minute))
	})
}
