package client

import (
	"context"
	"errors"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// AwaitSafeToStop returns nil when the node may be stopped: see [kvstore.DB.AwaitSafeToStop]. While
// the node does not answer, another member is asked about it.
func (n Node) AwaitSafeToStop(ctx context.Context) error {
	known := false // so that a node which has left is not taken for a wrong id
	return run.Poll(ctx, func() (waiting, failed error) {
		s, err := n.Status(ctx)
		if errors.Is(err, errs.Invalid) && !known || errs.Is(err, ErrDenied, errs.Closed) {
			return nil, err
		}
		if err != nil {
			other, unanswered := n.c.Status(ctx)
			if unanswered != nil || !other.Ready || !known && !isMember(other, n.id) {
				return err, nil
			}
			s = other
		}
		known = true
		return s.CheckSafeToStop(n.id), nil
	})
}

func isMember(s kvstore.Status, id string) bool {
	return slices.ContainsFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.ID == id })
}
