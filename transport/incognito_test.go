package transport

import (
	"sync"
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
				acceptor.HangUp(func(id Identity) bool { return id.Node == "dialer" })
				require.EventuallyWithT(t, func(c *assert.CollectT) { assert.ErrorIs(c, p.Err(), ErrWrongCluster) }, time.Minute, time.Millisecond)
			})
		}
	}
}

// A node that hears of a stranger from Arrived hangs up on it in another goroutine, which may run before Arrived returns.
func TestHangUpKnowsAConnectionThatIsArriving(t *testing.T) {
	arriving, hungUp, departed := make(chan struct{}), make(chan struct{}), make(chan struct{})
	open := func(name string, cfg MuxConfig) *Mux {
		cfg.Listen = loopback
		cfg.Identity = func() Identity { return Identity{Name: "test", Node: name} }
		return openMux(t, TCP(), cfg)
	}
	holdFirst := sync.OnceFunc(func() {
		close(arriving)
		<-hungUp
	})
	noteFirst := sync.OnceFunc(func() { close(departed) })
	acceptor := open("acceptor", MuxConfig{Arrived: func(Conn) { holdFirst() }, Departed: func(Conn) { noteFirst() }})
	open("stranger", MuxConfig{}).Peer(acceptor.Addr()).Dial()

	<-arriving
	var known []string
	acceptor.HangUp(func(id Identity) bool {
		known = append(known, id.Node)
		return true
	})
	close(hungUp)
	require.Equal(t, []string{"stranger"}, known)
	<-departed
}
