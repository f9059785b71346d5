package cluster

import (
	"sync"

	"example.com/kvstore/transport"
)

// closingPeers remembers the processes that have sent a shutdown notice. The transport redials such a process, and
// reports it as up until the notice arrives again. A poll sent in that moment would wait for a member that is going away.
type closingPeers struct {
	mu struct {
		sync.Mutex
		byUID map[uint64]peerProcess
	}
}

// A peerProcess is the process to which a member's connection was last opened.
type peerProcess struct {
	boot      uint64
	isClosing bool
}

// setMembers forgets former members, and records the connections that were opened before their peers became members. It
// must be called before v is published.
func (c *closingPeers) setMembers(v *View) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byUID := make(map[uint64]peerProcess, len(v.Nodes))
	for i := range v.Nodes {
		n := &v.Nodes[i]
		last, isKnown := c.mu.byUID[n.UID]
		// Left still describes the address's previous process while a connection to the next one is opening.
		if !isKnown && !n.Local() && !n.Peer.Left() {
			last.boot = n.Peer.Remote().Boot
		}
		byUID[n.UID] = last
	}
	c.mu.byUID = byUID
}

// noteConnection records that a connection to addr is opening. v may be nil.
func (c *closingPeers) noteConnection(v *View, addr string, boot uint64) {
	if v == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() && n.Addr == addr {
			last := c.mu.byUID[n.UID]
			c.mu.byUID[n.UID] = peerProcess{boot: boot, isClosing: last.boot == boot && n.Peer.Left()}
		}
	}
}

// isClosing reports whether n is connected again to a process that has already sent its shutdown notice.
func (c *closingPeers) isClosing(n *Node) bool {
	c.mu.Lock()
	last := c.mu.byUID[n.UID]
	c.mu.Unlock()
	return last.isClosing && last.boot == n.Peer.Remote().Boot
}

// verifyPeer is called by the transport before it uses a connection that this node has dialed.
func (c *Cluster) verifyPeer(addr string, id transport.Identity) error {
	c.closing.noteConnection(c.View(), addr, id.Boot)
	return c.refuseWrongMember(addr, id)
}
