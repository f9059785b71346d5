package gateway

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/kvtest"
)

// withLimitOfOne runs a scenario with a gateway to a node that has a MaxCalls of 1. fill takes a place at that node, even if none
// is free, with a write that waits for a slow disk.
func withLimitOfOne(t *testing.T, scenario func(c caller, db *kvstore.DB, fill func())) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxCalls = 1 }}
	kvtest.Run(t, 1, o, func(cl *kvtest.Cluster) {
		cl.Settle()
		db := cl.Node(0).DB()
		ctx, cancel := context.WithCancel(run.ContinueCall(cl.T.Context()))
		defer cancel()
		scenario(caller{cl.T, Handler(db, nil)}, db, func() {
			cl.SlowDisk(2, 2*time.Second)
			go db.Put(ctx, "stuck", nil, kvstore.All)
			synctest.Wait()
		})
	})
}

func TestFullLimitRefusesRequests(t *testing.T) {
	withLimitOfOne(t, func(c caller, db *kvstore.DB, fill func()) {
		etag := c.want(204, "PUT /kv/k", "v").Header().Get("Etag")
		fill()
		refused := [][]string{
			{"GET /kv/k", ""},
			{"PUT /kv/k", "w"},
			{"PUT /kv/k", "w", "If-Match: " + etag},
			{"PUT /kv/k", "w", "If-Match: *"},
			{"PUT /kv/k?level=all", "w", "If-Match: *"},
			{"DELETE /kv/k", ""},
			{"GET /scan", ""},
			{"POST /batch", `{"writes":[{"key":"k","value":"w"}]}`},
			{"POST /batch/get", `{"keys":["k","l"]}`},
			{"GET /counters/n", ""},
			{"POST /counters/n", `{"add":1}`},
			{"POST /sets/s", `{"add":["e"]}`},
		}
		for _, r := range refused {
			w := c.want(503, r[0], r[1], r[2:]...)
			require.Contains(c.t, w.Body.String(), `"error":"overloaded"`, r)
			require.Equal(c.t, "not applied", w.Header().Get("Outcome"), r)
			require.Equal(c.t, "1", w.Header().Get("Retry-After"), r)
		}
		require.Contains(c.t, c.get("/watch?key=k&timeout=1s"), "event: caught_up")
		c.want(204, "DELETE /kv/k", "", "If-Match: "+etag)
		require.EqualValues(c.t, len(refused), db.Metrics().RefusedCalls)
	})
}

// fillingAfterRead is a store that calls fill after each read.
type fillingAfterRead struct {
	*kvstore.DB
	fill func()
}

func (s fillingAfterRead) Get(ctx context.Context, key string, opts ...kvstore.GetOption) (kvstore.Item, error) {
	defer s.fill()
	return s.DB.Get(ctx, key, opts...)
}

func (s fillingAfterRead) GetMany(ctx context.Context, keys []string, opts ...kvstore.GetOption) ([]kvstore.Item, error) {
	defer s.fill()
	return s.DB.GetMany(ctx, keys, opts...)
}

func TestLimitDoesNotRefuseTheRestOfABatchRead(t *testing.T) {
	withLimitOfOne(t, func(c caller, db *kvstore.DB, fill func()) {
		c.h = Handler(fillingAfterRead{db, fill}, nil)
		body := fmt.Sprintf(`{"keys":[%s"k"]}`, strings.Repeat(`"k",`, 2*maxKeysPerRead))
		require.Len(c.t, c.items(200, "POST /batch/get", body), 2*maxKeysPerRead+1)
		require.Zero(c.t, db.Metrics().RefusedCalls)
	})
}

func TestLimitDoesNotRefuseTheWriteAfterAPreconditionWasRead(t *testing.T) {
	withLimitOfOne(t, func(c caller, db *kvstore.DB, fill func()) {
		c.h = Handler(fillingAfterRead{db, fill}, nil)
		c.want(204, "PUT /kv/k", "v")
		c.want(204, "PUT /kv/k?level=all", "w", "If-Match: *")
	})
}
