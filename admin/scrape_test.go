package admin

import (
	"math/rand/v2"
	"strconv"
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

// Prometheus takes a fall of a counter for a reset, and counts all the rest anew.
func TestBytesOfLinksNeverFall(t *testing.T) {
	o := kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }}
	withProbes(t, o, func(c probed) {
		last := map[string]float64{}
		scrape := func(when string) {
			c.Settle()
			page := c.get(0, "/metrics")
			for _, name := range []string{"kvstore_link_sent_bytes_total", "kvstore_link_received_bytes_total"} {
				values := matches(name+`{.*} (\S+)`, page)
				require.Len(c.T, values, 1)
				bytes, err := strconv.ParseFloat(values[0], 64)
				require.NoError(c.T, err)
				require.Greater(c.T, bytes, last[name], "%s %s", name, when)
				require.Less(c.T, bytes, 1e8, "%s has wrapped around %s", name, when)
				last[name] = bytes
			}
		}
		scrape("at first")
		value := make([]byte, 250_000)
		rand.NewChaCha8([32]byte{}).Read(value)
		for i := range 4 {
			_, err := c.Node(0).DB().Put(c.T.Context(), strconv.Itoa(i), value, kvstore.All)
			require.NoError(c.T, err)
		}
		scrape("after writes")
		c.Stop(1)
		time.Sleep(10 * time.Second)
		c.Restart(1)
		scrape("after a restart")
		require.NoError(c.T, c.Node(2).DB().Leave(c.T.Context()))
		c.Retire(2)
		scrape("after a member has left")
	})
}
