package kvstore

import (
	"context"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/errs"
)

func init() {
	cluster.ViewOf = func(db any) *cluster.View { return db.(*DB).cluster.View() }
}

// Announce says at which address this node's process offers a service, such as "redis" or "http",
// for Services at any member to find. The empty address takes that back. It lasts until Close.
func (db *DB) Announce(service, addr string) { db.inspect.Announce(service, addr) }

// Services asks all members what they have announced for a service, and gives the addresses by
// node id. A member that is down, runs an older version or takes more than half a second has no
// entry. The name has 1 to 128 bytes.
func (db *DB) Services(ctx context.Context, service string) (map[string]string, error) {
	if service == "" || len(service) > maxNameBytes {
		return nil, errs.Invalidf("the name of a service has %d bytes; use 1 to %d", len(service), maxNameBytes)
	}
	if err := db.enter(ctx); err != nil {
		return nil, err
	}
	defer db.life.Calls.Leave()
	return db.inspect.Services(ctx, service)
}
