package client

import (
	"slices"

	"example.com/kvstore/internal/bridge"
)

func init() {
	bridge.ClientSettings = func(store any) (writeLevel uint8, isLastWriterWins bool) {
		c, ok := store.(*Client)
		if !ok {
			return 0, false
		}
		// A node that keeps siblings never allows bundles.
		routes := c.members.table.Load().routes
		isLastWriterWins = len(routes) > 0 && !slices.ContainsFunc(routes, func(r *route) bool { return !r.Bundles })
		return uint8(c.opts.Write), isLastWriterWins
	}
}
