package gateway

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

func TestPreconditionsKeepTheLevel(t *testing.T) {
	o := &kvtest.Options{
		Distance: func(from, to int) time.Duration { return time.Duration(max(from, to)/2) * 40 * time.Millisecond },
		Configure: func(i int, o *kvstore.Options) {
			if i == 1 {
				o.Write = kvstore.All
			}
		},
	}
	kvtest.Run(t, 1, o, func(cl *kvtest.Cluster) {
		cl.Settle()
		time.Sleep(time.Minute)
		distant := caller{cl.T, Handler(cl.Node(2).DB(), nil)}
		for i, target := range []string{"/kv/k?level=all", "/kv/k", "/kv/k?level=3"} {
			near := caller{cl.T, Handler(cl.Node(i%2).DB(), nil)}
			near.want(412, "PUT "+target, "v", "If-Match: *")
			near.want(204, "PUT "+target, "v", "If-None-Match: *")
			distant.want(200, "GET /kv/k?level=one", "")
			near.want(204, "DELETE "+target, "", "If-Match: *")
			distant.want(404, "GET /kv/k?level=one", "")
			near.want(204, "PUT "+target, "v", `If-None-Match: "other"`)
			tag := distant.want(200, "GET /kv/k?level=one", "").Header().Get("ETag")
			near.want(204, "DELETE "+target, "", "If-Match: "+tag)
			distant.want(404, "GET /kv/k?level=one", "")
		}
	})
}

func TestPreconditionsKeepTheDefaultLevelOfAClient(t *testing.T) {
	o := &kvtest.Options{Distance: func(from, to int) time.Duration { return time.Duration(max(from, to)/2) * 40 * time.Millisecond }}
	kvtest.Run(t, 1, o, func(cl *kvtest.Cluster) {
		cl.Settle()
		near := caller{cl.T, Handler(cl.Client(&client.Options{SeedsOnly: true, Write: kvstore.All}, 0), nil)}
		distant := caller{cl.T, Handler(cl.Node(2).DB(), nil)}
		near.want(204, "PUT /kv/k", "v")
		near.want(204, "DELETE /kv/k", "", "If-Match: *")
		distant.want(404, "GET /kv/k?level=one", "")
	})
}

func TestConcurrentPreconditionsAtAllDoNotConflict(t *testing.T) {
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		for _, kv := range []kvstore.KV{cl.Node(0).DB(), cl.Client(nil)} {
			c := caller{cl.T, Handler(kv, nil)}
			c.want(204, "PUT /kv/k", "v")
			for _, level := range []string{"all", "3"} {
				var writers sync.WaitGroup
				for range 2 * maxConditionalWrites {
					writers.Go(func() { c.want(204, "PUT /kv/k?level="+level, "v", "If-Match: *") })
				}
				writers.Wait()
			}
		}
	})
}

func TestRetriesOfABusyKeyDoNotDelayOtherKeys(t *testing.T) {
	const busyWriters, otherKeys = 200, 200
	kvtest.Run(t, 1, nil, func(cl *kvtest.Cluster) {
		cl.Settle()
		c := caller{cl.T, Handler(cl.Node(0).DB(), nil)}
		race := func(key string, count int) (took time.Duration) {
			c.want(204, "PUT /kv/"+key, "v")
			began := time.Now()
			var writers sync.WaitGroup
			for range count {
				writers.Go(func() { c.want(204, "PUT /kv/"+key+"?level=3", "v", "If-Match: *") })
			}
			writers.Wait()
			return time.Since(began)
		}
		var races sync.WaitGroup
		races.Go(func() { race("busy", busyWriters) })
		time.Sleep(100 * time.Millisecond)
		for i := range otherKeys {
			races.Go(func() { assert.Less(t, race(fmt.Sprint(i), 3), 500*time.Millisecond, i) })
		}
		races.Wait()
	})
}

func TestBusyKeyKeepsUpAndWaitsForTheLevel(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const distance = 40 * time.Millisecond
	o := &kvtest.Options{Distance: func(from, to int) time.Duration { return time.Duration(max(from, to)/2) * distance }}
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One } // The defaults must not matter.
	kvtest.Run(t, 1, o, func(cl *kvtest.Cluster) {
		cl.Settle()
		for _, kv := range []kvstore.KV{cl.Node(0).DB(), cl.Client(&client.Options{SeedsOnly: true}, 0)} {
			c := caller{cl.T, Handler(kv, nil)}
			c.want(204, "PUT /kv/k", "v")
			for _, level := range []string{"all", "3"} {
				var writers sync.WaitGroup
				for range 200 {
					writers.Go(func() {
						began := time.Now()
						c.want(204, "PUT /kv/k?level="+level, "v", "If-Match: *")
						assert.Greater(t, time.Since(began), distance)
						assert.Less(t, time.Since(began), time.Second)
					})
					time.Sleep(8 * time.Millisecond)
				}
				writers.Wait()
			}
		}
	})
}

// With siblings, an Update at All is causal, so the losers of a race must not use one.
func TestBusyKeyWithSiblingsUsesNoUpdate(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings }}
	kvtest.Run(t, 1, o, func(cl *kvtest.Cluster) {
		cl.Settle()
		for _, kv := range []kvstore.KV{cl.Node(0).DB(), cl.Client(nil)} {
			c := caller{cl.T, Handler(kv, nil)}
			c.want(204, "PUT /kv/k", "v")
			var writers sync.WaitGroup
			for range 2 * maxConditionalWrites {
				writers.Go(func() { c.want(204, "PUT /kv/k?level=all", "v", "If-Match: *") })
			}
			writers.Wait()
		}
		for _, n := range cl.Nodes() {
			assert.Zero(t, n.DB().Metrics().Updates)
		}
	})
}
