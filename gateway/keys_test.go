package gateway

import (
	"fmt"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

func TestETagOfJSONChangesWithTheExpiry(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		c := caller{cl.T, Handler(cl.Node(0), nil)}
		const asJSON = "GET /kv/k?format=json"
		for _, put := range []string{"PUT /kv/k", "PUT /kv/k?ttl=5m"} {
			c.want(204, put, "v")
			plain, before := etagOf(c.want(200, "GET /kv/k", "")), etagOf(c.want(200, asJSON, ""))
			c.want(304, asJSON, "", "If-None-Match: "+before)
			c.want(204, "POST /touch/k?ttl=24h", "")
			after := etagOf(c.want(200, asJSON, "", "If-None-Match: "+before))
			c.want(304, asJSON, "", "If-None-Match: "+after)
			c.want(304, "GET /kv/k", "", "If-None-Match: "+plain)

			// For a write the tag still stands for the version.
			c.want(412, "PUT /kv/k", "w", "If-None-Match: "+after)
			c.want(204, "PUT /kv/k", "w", "If-Match: "+before)
			c.want(412, "PUT /kv/k", "x", "If-Match: "+after)
		}
		c.want(204, "PUT /kv/r?ttl=5m", "v")
		c.want(204, "PUT /kv/r?replaces="+unquoteETag(etagOf(c.want(200, "GET /kv/r?format=json", ""))), "w")
		require.Empty(cl.T, c.items(200, "GET /kv/r?format=json", "")[0].Siblings)
	})
}

func TestTouchUndoesNoDelete(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		cl.Skew(1, 200*time.Millisecond)
		at := func(i int) caller { return caller{cl.T, Handler(cl.Node(i%3).DB(), nil)} }
		answers := map[int]bool{}
		for round := range 60 {
			key := fmt.Sprint("k", round)
			at(0).want(204, "PUT /kv/"+key, "v")
			touched := httptest.NewRecorder()
			var toucher sync.WaitGroup
			toucher.Go(func() {
				time.Sleep(time.Millisecond)
				Handler(cl.Node((round+1)%3).DB(), nil).ServeHTTP(touched, httptest.NewRequest("POST", "/touch/"+key+"?ttl=1h", nil))
			})
			time.Sleep(time.Duration(round) * 100 * time.Microsecond)
			at(round).want(204, "DELETE /kv/"+key, "")
			toucher.Wait()
			answers[touched.Code] = true
			at(round+2).want(404, "GET /kv/"+key, "")
		}
		require.Equal(cl.T, map[int]bool{204: true, 404: true}, answers)
	})
}
