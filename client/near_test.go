package client_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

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
