package transport_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/transport"
)

func TestRejectedPeerIsRedialedWithBackoff(t *testing.T) {
	errWrongNode := errors.New("wrong node")
	for _, atOpen := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			network := transport.NewNetwork(nil)
			var opened atomic.Int64
			open := func(name string) *transport.Mux {
				m, err := transport.NewMux(network.Transport(name), transport.MuxConfig{
					Listen:   name,
					Identity: func() transport.Identity { return transport.Identity{Node: name} },
					Handle:   func(*transport.Request) {},
					VerifyPeer: func(addr string, remote transport.Identity) error {
						opened.Add(1)
						if atOpen && remote.Node != addr {
							return errWrongNode
						}
						return nil
					},
				})
				require.NoError(t, err)
				t.Cleanup(func() { m.Close() })
				return m
			}
			open("b")
			open("c")
			network.Redirect("b", "c")
			p := open("a").Peer("b")
			p.Dial()
			for range 200 {
				time.Sleep(100 * time.Millisecond)
				if !atOpen {
					p.Disconnect(errWrongNode)
				}
			}
			time.Sleep(time.Millisecond)
			require.ErrorIs(t, p.Err(), errWrongNode)
			require.Less(t, opened.Load(), int64(30))

			network.Heal()
			time.Sleep(3 * time.Second)
			require.NoError(t, p.Err())
			require.Equal(t, "b", p.Remote().Node)
		})
	}
}
