package admin

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// TestScrapeIsNoProbe: Prometheus may find a new standby before its platform does. That must neither
// count as having served, nor have a missing owner replaced at once.
func TestScrapeIsNoProbe(t *testing.T) {
	o := kvtest.Options{Spares: 1, Configure: func(i int, o *kvstore.Options) {
		o.Owners, o.Partitions = 3, 16
		if i < 3 {
			o.Expect, o.Seeds = 3, []string{"n0:1", "n1:1", "n2:1"}
		}
	}}
	withProbes(t, o, func(c probed) {
		c.Restart(3)
		c.Settle()
		require.Contains(c.T, c.get(3, "/metrics"), "\nkvstore_ready 1\n")
		c.Stop(0)
		for range 4 {
			time.Sleep(5 * time.Second)
			require.Contains(c.T, c.get(3, "/metrics"), "\nkvstore_ready 0\n")
		}
		require.Contains(c.T, c.get(3, "/readyz"), "until n0 is back or replaced")
		c.await(3, "^ok")
	})
}
