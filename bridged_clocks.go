package kvstore

import (
	"cmp"
	"context"

	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/coord"
)

var _ bridge.Clocks[Consistency] = dbInternals{}

func (b dbInternals) AwaitTimeForTTL(ctx context.Context, key string, level Consistency) {
	b.db.coord.AwaitClocksForNewExpiry(ctx, key, coord.Level(cmp.Or(level, b.db.opts.Write)))
}
