package gateway

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

func TestOnlyRequestsThatRunOutOfTimeCountAsFailedCalls(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		h := Handler(db, nil)
		sendAll := func(ctx context.Context) {
			for _, request := range []string{"GET /kv/a ", "PUT /kv/a v", `POST /counters/n {"add":1}`} {
				parts := strings.Split(request, " ")
				r := httptest.NewRequestWithContext(ctx, parts[0], parts[1]+"?timeout=300ms", strings.NewReader(parts[2]))
				w := httptest.NewRecorder()
				h.ServeHTTP(w, r)
				require.GreaterOrEqual(c.T, w.Code, 500, request)
			}
		}
		abandoned, cancel := context.WithCancel(c.T.Context())
		cancel()
		sendAll(abandoned)
		require.Zero(c.T, db.Metrics().FailedGets+db.Metrics().FailedWrites)

		c.Partition([]int{0}, []int{1, 2})
		sendAll(c.T.Context())
		require.EqualValues(c.T, 1, db.Metrics().FailedGets)
		require.EqualValues(c.T, 2, db.Metrics().FailedWrites)
	})
}
