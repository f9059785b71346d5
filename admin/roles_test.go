package admin

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A standby is shown as one. When it was dropped while it was cut off, it asks for a restart.
func TestStandby(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) {
		o.Owners, o.ReplaceAfter, o.Expect, o.Seeds = 3, time.Second, 3, []string{"n0:1", "n1:1", "n2:1"}
	}}, func(c *kvtest.Cluster) {
		c.Settle()
		handler := Handler(c.Node(3).DB(), &Options{Authenticated: true})
		get := func(path string) *httptest.ResponseRecorder {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
			return w
		}
		require.Contains(c.T, get("/console/api/state").Body.String(), `"word":"standby"`)
		c.Partition([]int{3})
		for ; c.Node(0).DB().Ring().Index("n3") >= 0; time.Sleep(time.Second) {
			require.Equal(c.T, 200, get("/livez").Code)
			require.Less(c.T, c.Now(), time.Minute)
		}
		for c.Heal(); get("/livez").Code != 503; time.Sleep(time.Second) {
			require.Less(c.T, c.Now(), 2*time.Minute)
		}
		c.Stop(3)
		c.Restart(3)
		c.Ready()
	})
}
