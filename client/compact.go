package client

import (
	"context"
	"errors"
	"fmt"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wire"
)

// Compact erases deleted data from the files of all members. It requires administrator rights, and may run for as long
// as ctx allows. progress may be nil. See [kvstore.DB.Compact].
func (c *Client) Compact(ctx context.Context, progress func(kvstore.CompactProgress)) (kvstore.CompactResult, error) {
	n := c.anyNodeExcept()
	var p wire.Reply
	err := n.runLongOperation(ctx, wire.Request{Op: wire.Compact}, &p, func(err error) bool {
		step, err := decodeJSONReply[kvstore.CompactProgress](&p, err)
		if err == nil && progress != nil {
			progress(step)
		}
		return true
	})
	if errors.Is(p.Err, errs.Invalid) && !errors.Is(p.Err, ErrDenied) {
		// A Compact request has no arguments that could be invalid, so this error means that the node is too old to
		// know the operation.
		err = fmt.Errorf("%w: member %s runs an older release, which cannot compact; upgrade it first", errs.NotReady, n.id)
	}
	return decodeJSONReply[kvstore.CompactResult](&p, err)
}
