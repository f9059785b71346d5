package client

import (
	"context"
	"fmt"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

var errBeyondMaxCalls = fmt.Errorf("%w: the client is at its limit of calls (MaxCalls), so this one was not sent", errs.Overloaded)

// takePlace admits a call that reads or writes keys, or refuses it because of Options.MaxCalls. e is nil for a call that cannot
// belong to a lock. The caller must Leave the place when the call ends.
func (c *Client) takePlace(ctx context.Context, opName string, e *wire.RequestEntry) (place *run.CallLimit, err error) {
	limit := c.life.CallLimit
	switch {
	case limit == nil, e != nil && isExemptFromCallLimit(opName, e):
		return nil, nil
	case ctx == nil:
		return nil, errNoContext
	case !limit.TryEnter(ctx):
		return nil, errBeyondMaxCalls
	}
	return limit, nil
}

func isExemptFromCallLimit(opName string, e *wire.RequestEntry) bool {
	w := coord.Write{Op: opName, Key: e.Key, Value: e.Value, Options: e.Options}
	return w.IsExemptFromCallLimit()
}

// admitScan refuses a new scan because of Options.MaxCalls. An admitted scan takes a place for each page.
func (c *Client) admitScan(ctx context.Context) error {
	place, err := c.takePlace(ctx, coord.OpScan, nil)
	place.Leave()
	return err
}
