package cluster

import (
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

// A node tells where it is in the optional features of its handshake, since a connection may be older than any epoch.
const (
	// featureLinks says that it reads compressed messages, takes part in relays, and sends pages of
	// what it has gained in a move.
	featureLinks = 1 << 7
	// siteBits hold a hash of its data centre and zone.
	siteBits = 0xffff_ff00
)

func (c *Config) features() uint64 {
	return featureLinks | ring.Token(c.DataCenter+"\x00"+c.Zone)&siteBits
}

// compresses reports whether the connection with another node leaves the zone, so that its bytes cost money.
// Both ends find the same.
func (c *Config) compresses(other transport.Identity) bool {
	return other.Role == transport.RoleNode && other.Features&featureLinks != 0 && (other.Features^c.features())&siteBits != 0
}

// SparesLinks reports whether another member is up, and of a version that passes data on within its data centre.
func (n *Node) SparesLinks() bool { return n.Up() && n.Peer.Remote().Features&featureLinks != 0 }
