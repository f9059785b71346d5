package transport

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestIncognito: nodes of two clusters connect while either side leaves its cluster out, and are
// refused again after it has hung up.
func TestIncognito(t *testing.T) {
	for _, kind := range []string{"tcp", "memory"} {
		for _, side := range []string{"dialer", "acceptor"} {
			t.Run(kind+"/"+side, func(t *testing.T) {
				var hidden atomic.Bool
				hidden.Store(true)
				network, arrived := NewNetwork(nil), make(chan Identity, 8)
				open := func(name string, cluster byte) *Mux {
					tr, cfg := network.Transport(name), MuxConfig{Listen: name, Handle: echo}
					if kind == "tcp" {
						tr, cfg.Listen = TCP(), loopback
					}
					cfg.Identity = func() Identity { return Identity{Name: "test", Node: name, Cluster: [16]byte{cluster}} }
					cfg.Incognito = func(Identity) bool { return name == side && hidden.Load() }
					cfg.Arrived = func(c Conn) { arrived <- c.Remote() }
					return openMux(t, tr, cfg)
				}
				acceptor := open("acceptor", 1)
				p := open("dialer", 2).Peer(acceptor.Addr())
				p.Dial()
				require.Eventually(t, func() bool { return len(arrived) > 0 }, time.Minute, time.Millisecond)
				require.Equal(t, side == "dialer", (<-arrived).Cluster == [16]byte{})
				require.Eventually(t, func() bool { return p.Remote().Node != "" }, time.Minute, time.Millisecond)
				require.Equal(t, side == "acceptor", p.Remote().Cluster == [16]byte{})

				hidden.Store(false)
				require.EventuallyWithT(t, func(c *assert.CollectT) {
					// HangUp knows a connection only once Arrived has returned, so a single call may come too soon.
					acceptor.HangUp(func(id Identity) bool { return id.Node == "dialer" })
					assert.ErrorIs(c, p.Err(), ErrWrongCluster)
				}, time.Minute, time.Millisecond)
			})
		}
	}
}
