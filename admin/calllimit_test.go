package admin

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func TestFullLimitRefusesOnlyTheListOfKeys(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxCalls = 1 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		h := Handler(db, &Options{Authenticated: true, Keys: &Credentials{Authenticated: true}})
		c.SlowDisk(2, 5*time.Second)
		go db.Put(c.T.Context(), "stuck", nil, kvstore.All)
		synctest.Wait()
		for _, path := range []string{"/livez", "/readyz", "/status", "/console/api/state", "/console/api/key?key=k"} {
			require.Equal(c.T, 200, get(h, path).Code, path)
		}
		require.Equal(c.T, 503, get(h, "/console/api/keys").Code)
		require.Contains(c.T, get(h, "/metrics").Body.String(), "\nkvstore_calls_refused_total 1\n")
	})
}
