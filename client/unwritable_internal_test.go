package client

import (
	"context"

	"example.com/kvstore/internal/coord"
)

// PutWith routes and retries a put, but lets answer stand in for the nodes.
func PutWith(ctx context.Context, c *Client, key string, answer func(node string) error) error {
	t, err := c.beginTask(ctx, coord.OpPut, key, coord.Default)
	if err != nil {
		return err
	}
	return t.runWithRetries(func(r *route) error { return answer(r.Node) })
}
