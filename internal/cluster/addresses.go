package cluster

import (
	"slices"
	"strings"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
)

// This file lets members restart one right after the other, at the same addresses or new ones.

// keyAddresses has the addresses, one a line, of the members that are no longer where they joined.
const keyAddresses = "cluster/addresses"

func (m *members) savedAddresses() []string {
	return strings.FieldsFunc(string(m.store.Keys.Get(keyAddresses)), func(r rune) bool { return r == '\n' })
}

// saveAddresses keeps them for the next start, when all seeds may have moved too. After a failure
// the next change tries again.
func (m *members) saveAddresses() {
	v := m.View()
	var moved []string
	for i, n := range v.Nodes {
		if !n.Local() && n.Addr != v.Members[i].Addr {
			moved = append(moved, n.Addr)
		}
	}
	if moved != nil && !slices.Equal(moved, m.savedAddresses()) {
		_ = m.store.Keys.Set(store.Bytes(keyAddresses, []byte(strings.Join(moved, "\n"))))
	}
}

// greet tells a member directly that this node has restarted. Gossip takes some rounds to reach
// all, and by then the next node may have been stopped.
func (m *members) greet(addr string) {
	if m.store.Self.Starts > 1 && !m.Ready() && m.gossips() && !slices.Contains(m.greeted, addr) {
		m.greeted = append(m.greeted, addr)
		m.sendGossip(m.gossip.Greet(run.Now(), addr))
	}
}
