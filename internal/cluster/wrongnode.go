package cluster

import (
	"fmt"
	"slices"

	"example.com/kvstore/transport"
)

// A member's address can lead to another node, because a DNS answer is stale or an IP address was reused. That node
// refuses requests that name the member, but the connection stays healthy. It must be closed so that the name is
// resolved again.

// leadsToWrongNode reports whether addr belongs to a member, but another node has answered there. A node that
// advertises addr itself is not wrong: it has taken over the address, and cannot be reached in any other way.
func (v *View) leadsToWrongNode(addr string, remote transport.Identity) bool {
	if v == nil || remote.Node == "" || remote.Addr == addr {
		return false
	}
	if i := v.Ring.Index(remote.Node); i >= 0 && v.Nodes[i].Addr == addr {
		return false
	}
	return slices.ContainsFunc(v.Nodes, func(n Node) bool { return !n.Local() && n.Addr == addr })
}

// refuseWrongMember returns an error if one member's address has led to another member, whose own address is known.
// It leaves other nodes to disconnectWrongNodes, because a node with an outdated view may have no other connection
// from which to learn the current members.
func (c *Cluster) refuseWrongMember(addr string, remote transport.Identity) error {
	v := c.View()
	if !v.leadsToWrongNode(addr, remote) {
		return nil
	}
	if i := v.Ring.Index(remote.Node); i < 0 || v.Nodes[i].Addr != remote.Addr {
		return nil
	}
	return newWrongNodeError(remote)
}

// disconnectWrongNodes closes the connections to members' addresses that lead to other nodes.
func (v *View) disconnectWrongNodes() {
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if n.Local() {
			continue
		}
		if remote := n.Peer.Remote(); v.leadsToWrongNode(n.Addr, remote) {
			n.Peer.Disconnect(newWrongNodeError(remote))
		}
	}
}

func newWrongNodeError(remote transport.Identity) error {
	return fmt.Errorf("node %q answers there", remote.Node)
}
