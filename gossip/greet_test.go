package gossip_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/gossip"
)

// A node that is waiting to redial a restarted member cannot reply to it, so one greeting must suffice.
func TestGreetingNeedsNoReply(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	start := func(id, addr string) *gossip.Gossip {
		now = now.Add(time.Second)
		return gossip.New(gossip.Config{ID: id, Addr: addr, Incarnation: uint64(now.UnixMilli())})
	}
	receiver := start("receiver", "receiver:1")
	for _, addr := range []string{"sender:1", "sender:1", "sender:2"} {
		sender := start("sender", addr)
		require.NoError(t, sender.SetMeta([]byte(addr)))
		for _, m := range sender.Greet(now, "receiver:1") {
			receiver.Step(now, m.Body)
		}
		changes := receiver.Changes()
		require.Len(t, changes, 1)
		require.Equal(t, "sender", changes[0].ID)
		require.Equal(t, gossip.Alive, changes[0].State)
		require.Equal(t, addr, changes[0].Addr)
		require.Equal(t, addr, string(changes[0].Meta))
	}
}
