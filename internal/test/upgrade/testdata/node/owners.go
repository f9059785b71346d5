package main

import (
	"context"

	"example.com/kvstore"
)

// This file needs version 0.9.0.
func init() {
	laterOptions = append(laterOptions, func(c config, o *kvstore.Options) {
		o.Owners = c.Owners
		o.Expect = c.Expect
		o.Persistent = c.Persistent
		o.MoveBytesPerSecond = c.MoveRate
	})
	later["shutdown"] = func(ctx context.Context, db *kvstore.DB, _ question) (answer, error) {
		return answer{}, db.Shutdown(ctx)
	}
	later["owners"] = owners
}

// owners returns the number of the epoch, and the names of the members that store data in it.
func owners(ctx context.Context, db *kvstore.DB, _ question) (a answer, err error) {
	s, err := db.Status(ctx)
	if err != nil {
		return a, err
	}
	a.Count = int64(s.Epoch)
	for _, m := range s.Members {
		if m.Partitions > 0 {
			a.Values = append(a.Values, m.ID)
		}
	}
	return a, nil
}
