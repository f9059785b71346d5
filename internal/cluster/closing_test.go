package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/transport"
)

// TestOnlyTheClosingProcessIsSkipped: member 1 sends its notice, and another process then answers at its address.
func TestOnlyTheClosingProcessIsSkipped(t *testing.T) {
	for name, nextUID := range map[string]uint64{"a restart": 1, "a replacement": 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := transport.NewNetwork(nil)
				open := func(addr string, boot uint64, verify func(string, transport.Identity) error) *transport.Mux {
					identity := func() transport.Identity { return transport.Identity{Name: "test", Node: addr, Boot: boot} }
					m, err := transport.NewMux(network.Transport(addr), transport.MuxConfig{Listen: addr, Identity: identity, VerifyPeer: verify})
					require.NoError(t, err)
					t.Cleanup(func() { _ = m.Close() })
					return m
				}
				const firstBoot, nextBoot = 10, 20
				var closing closingPeers
				v := &View{Nodes: []Node{{Addr: "b", UID: 1}}}
				member := &v.Nodes[0]
				first := open("b", firstBoot, nil)
				member.Peer = open("a", 1, func(addr string, id transport.Identity) error {
					if id.Boot == nextBoot {
						// A new epoch arrives between the handshake and this call.
						member.UID = nextUID
						closing.setMembers(v)
					}
					closing.noteConnection(v, addr, id.Boot)
					return nil
				}).Peer("b")
				closing.setMembers(v)
				require.NoError(t, member.Peer.Send(1, nil, nil))
				time.Sleep(time.Second)
				require.False(t, closing.isClosing(member))

				first.Leave(time.Second)
				time.Sleep(time.Second)
				synctest.Wait()
				require.Equal(t, peerProcess{boot: firstBoot, isClosing: true}, closing.mu.byUID[1])

				require.NoError(t, first.Close())
				open("b", nextBoot, nil)
				time.Sleep(time.Minute)
				synctest.Wait()
				require.True(t, member.Up())
				require.False(t, closing.isClosing(member))
			})
		})
	}
}
