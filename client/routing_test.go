package client_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/gateway"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

const routedKeys = 100

// trace does a read and tells, by the nodes' own counters, who coordinated it and how many
// requests it took.
func trace(c *kvtest.Cluster, read func()) (coordinator int32, hops int) {
	before := map[int]kvstore.Metrics{}
	for _, n := range c.Running() {
		before[n.Index] = n.DB().Metrics()
	}
	read()
	for i, a := range before {
		b := c.Node(i).DB().Metrics()
		if hops += int(b.Gets - a.Gets + b.ServedReads - a.ServedReads + b.ServedForwards - a.ServedForwards); b.Gets > a.Gets {
			coordinator = int32(i)
		}
	}
	return coordinator, hops
}

// countHops reads keys at One. Each must be coordinated where via says, and take one hop if that
// is an owner and else two.
func countHops(c *kvtest.Cluster, style string, read func(key string), via func(key string) int32) {
	counts, db := map[int]int{}, c.Node(0).DB()
	for i := range routedKeys {
		k, want := key(i), 2
		put(c.T, db, k, k, kvstore.All)
		at, hops := trace(c, func() { read(k) })
		if require.Equal(c.T, via(k), at, k); slices.Contains(owners(db.Ring(), k), at) {
			want = 1
		}
		require.Equal(c.T, want, hops, k)
		counts[hops]++
	}
	c.T.Logf("%s: %d reads took 1 hop, %d took 2", style, counts[1], counts[2])
}

func readBy(t testing.TB, cl *client.Client) func(string) {
	return func(k string) { require.Equal(t, k, string(get(t, cl, k, kvstore.One).Value)) }
}

func TestRoutingDynamoDB(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5, Spares: 1}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil, 3)
		first := func(k string) int32 { return owners(c.Node(0).DB().Ring(), k)[0] }
		countHops(c, "straight to the first owner", readBy(t, cl), first)
		c.Restart(5)
		c.Ready()
		collect(t, c.Node(0).DB().Change(ctx, kvstore.Change{}))
		c.Settle()
		require.Equal(t, c.Node(0).DB().Ring().Epoch(), cl.Ring().Epoch(), "it was told, without any call")
		countHops(c, "after a node has joined", readBy(t, cl), first)
		require.Zero(t, cl.Metrics().Indirect)

		var b kvstore.Batch
		for i := range routedKeys {
			b.Delete(key(i))
		}
		before := cl.Metrics().Calls
		require.NoError(t, cl.Apply(ctx, &b))
		require.EqualValues(t, 6, cl.Metrics().Calls-before, "one request for each node")
	})
}

func TestRoutingCassandra(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5}, func(t *testing.T, c *kvtest.Cluster) {
		for i := range 4 {
			c.CutClients(i)
		}
		countHops(c, "through the only reachable node", readBy(t, c.Client(nil)), func(string) int32 { return 4 })

		c.Heal()
		cl := c.Client(nil)
		k := keyAt(cl.Ring(), 1)
		atFirstOwner := func(delay time.Duration) (n int) {
			for range routedKeys {
				c.Freeze(1, delay)
				if at, _ := trace(c, func() { readBy(t, cl)(k) }); at == 1 {
					n++
				}
				time.Sleep(20 * time.Millisecond)
			}
			return n
		}
		slow := atFirstOwner(50 * time.Millisecond)
		t.Logf("the quickest owner first: %d of %d reads went to the slow first owner", slow, routedKeys)
		require.Less(t, slow, 10)
		require.Greater(t, atFirstOwner(0), 50, "it is quick again")
	})
}

// A spy notes on which endpoint's connections the latest message with a key left.
type spy struct {
	transport.Transport
	opened int
	used   sync.Map
}

type spyEndpoint struct {
	transport.Endpoint
	note func(body []byte)
}

type spyConn struct {
	transport.Conn
	note func(body []byte)
}

func (s *spy) Open(cfg transport.Config) (transport.Endpoint, error) {
	lane := s.opened
	s.opened++
	e, err := s.Transport.Open(cfg)
	return spyEndpoint{e, func(body []byte) {
		if _, rest, ok := strings.Cut(string(body), "key/"); ok {
			number, _, _ := strings.Cut(rest, "\x00")
			s.used.Store("key/"+number, lane)
		}
	}}, err
}

func (e spyEndpoint) Dial(addr string, h transport.Handler) transport.Conn {
	return spyConn{e.Endpoint.Dial(addr, h), e.note}
}

func (c spyConn) Send(head, body []byte) error  { c.note(body); return c.Conn.Send(head, body) }
func (c spyConn) Queue(head, body []byte) error { c.note(body); return c.Conn.Queue(head, body) }

func TestRoutingScyllaDB(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5}, func(t *testing.T, c *kvtest.Cluster) {
		for _, n := range []int{1, 4, 8} {
			cl := c.Client(&client.Options{Connections: n})
			countHops(c, fmt.Sprint(n, " connections to each node"), readBy(t, cl), func(k string) int32 { return owners(cl.Ring(), k)[0] })
		}
	})
	inMemory(t, func(t *testing.T, network *transport.Network) {
		db, s := open(t, kvstore.Options{Transport: network.Transport("node")}), &spy{Transport: network.Transport("client")}
		cl := dial(t, db.Addr(), &client.Options{Connections: 8, Transport: s})
		for i := range routedKeys {
			require.NoError(t, cl.Delete(ctx, key(i)))
			lane, _ := s.used.Load(key(i))
			require.EqualValues(t, ring.Token(key(i))>>61, lane, "each connection has its eighth of the tokens")
		}
	})
}

func TestRoutingRiak(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 5}, func(t *testing.T, c *kvtest.Cluster) {
		var clients []*client.Client
		var gateways []http.Handler
		for i, n := range c.Nodes() {
			clients, gateways = append(clients, c.Client(&client.Options{SeedsOnly: true}, i)), append(gateways, gateway.Handler(n.DB(), nil))
		}
		balancer := func(k string) int32 { return int32(k[len(k)-1] % 5) }
		countHops(c, "any node", func(k string) { readBy(t, clients[balancer(k)])(k) }, balancer)
		countHops(c, "any node, over HTTP", func(k string) {
			w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "http://localhost/kv/"+k+"?level=one", nil)
			r.RemoteAddr = "127.0.0.1:1"
			gateways[balancer(k)].ServeHTTP(w, r)
			require.Equal(t, k, w.Body.String())
		}, balancer)

		// Updates that wait for their keys use up all that node 1 takes from clients.
		cl := c.Client(nil)
		busy, release := context.WithCancel(ctx)
		defer release()
		var load sync.WaitGroup
		for i := range 34 {
			heavy := c.Client(&client.Options{SeedsOnly: true}, 1)
			for range 250 { // A client sends at most 256 Updates of one key at a time.
				load.Go(func() {
					_, _ = heavy.Update(busy, fmt.Sprint(i), func(kvstore.Item) ([]byte, error) { <-busy.Done(); return nil, kvstore.ErrAborted })
				})
			}
		}
		time.Sleep(20 * time.Millisecond)
		k := keyAt(cl.Ring(), 1)
		for range routedKeys {
			put(t, cl, k, k)
		}
		m := cl.Metrics()
		release()
		load.Wait()
		t.Logf("an overloaded first owner was tried by %d of %d writes, and none failed", m.Retries, routedKeys)
		require.Equal(t, []string{"n1"}, m.Avoided)
		require.Less(t, m.Retries, uint64(8))
		time.Sleep(time.Second)
		put(t, cl, k, k)
		require.Empty(t, cl.Metrics().Avoided)
	})
}

func TestRoutingMongoDB(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(&client.Options{SeedsOnly: true}, 3)
		countHops(c, "through a proxy", readBy(t, cl), func(string) int32 { return 3 })
		require.EqualValues(t, routedKeys, cl.Metrics().Indirect)
		require.Equal(t, []string{"n3"}, cl.Metrics().Connected)
		require.NoError(t, errOf(cl.Update(ctx, "k", lengthen)))
		require.Zero(t, c.Node(3).DB().Metrics().ServedWrites)
	})
}

func TestLocalLevelsStayInTheDataCentre(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 2, Configure: func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i) }}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(&client.Options{DataCenter: "dc1"}, 0)
		countHops(c, "to the own data centre", readBy(t, cl), func(string) int32 { return 1 })
		c.Stop(1)
		requireFailure(t, cl.Delete(ctx, key(0), kvstore.LocalQuorum), kvstore.ErrUnavailable, kvstore.NotApplied)
		get(t, cl, key(0), kvstore.One)
	})
}

// TestCallsGoToTheNearestOwner: by the round trips that the client measures, unless it is told its zone.
func TestCallsGoToTheNearestOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := transport.NewNetwork(&transport.NetworkOptions{Fate: func(l transport.Link, _ uint64) transport.Fate {
			if l.From == "b" || l.To == "b" {
				return transport.Fate{Delay: 100 * time.Microsecond}
			}
			return transport.Fate{Delay: time.Millisecond}
		}})
		nodes := map[string]*kvstore.DB{}
		for _, id := range []string{"a", "b", "c"} {
			nodes[id] = start(t, kvstore.Options{NodeID: id, Zone: id, Listen: id + ":1", Seeds: []string{"a:1", "b:1", "c:1"}, Expect: 3, Transport: network.Transport(id)})
		}
		for _, db := range nodes {
			require.NoError(t, db.Ready(ctx))
		}
		for zone, nearest := range map[string]string{"": "b", "c": "c"} {
			cl := dial(t, "a:1", &client.Options{Zone: zone, Transport: network.Transport("client")})
			time.Sleep(time.Second)
			for i := range 20 {
				require.NoError(t, errOf(cl.Put(ctx, fmt.Sprint("key", i), nil)))
			}
			require.EqualValues(t, 20, nodes[nearest].Metrics().Puts)
		}
	})
}
