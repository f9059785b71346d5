package client

import (
	"slices"

	"example.com/kvstore/internal/bridge"
)

func init() {
	bridge.IsClientOfLastWriterWins = func(store any) bool {
		c, ok := store.(*Client)
		if !ok {
			return false
		}
		// A node that keeps siblings never allows bundles.
		routes := c.members.table.Load().routes
		return len(routes) > 0 && !slices.ContainsFunc(routes, func(r *route) bool { return !r.Bundles })
	}
}
