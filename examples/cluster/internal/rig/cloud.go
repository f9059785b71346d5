package rig

import (
	"context"
	"errors"
	"net/http"
	"os"
	"slices"
	"sync"

	"example.com/kvstore/autoscale"
)

// A fakeCloud stands in for a cloud provider. It starts and stops processes when the autoscaler orders it to.
type fakeCloud struct {
	tour   *demoRun
	server *localServer
	mu     struct {
		// The mutex is held while a node is being started or stopped.
		sync.Mutex
		// seen holds the IDs of the orders already handled, so that a repeated order starts no second node.
		seen   map[string]bool
		closed bool
	}
}

func startFakeCloud(t *demoRun) (c *fakeCloud, err error) {
	c = &fakeCloud{tour: t}
	c.mu.seen = map[string]bool{}
	mux := http.NewServeMux()
	mux.Handle("POST /start", c.scalingRequestHandler(c.startLocked))
	mux.Handle("POST /stop", c.scalingRequestHandler(c.stopLocked))
	c.server, err = serveLocally(0, mux)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// close waits for any node that is being started or stopped, and rejects further orders from the autoscaler.
func (c *fakeCloud) close() {
	c.server.close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.closed = true
}

func (c *fakeCloud) scalingRequestHandler(do func(context.Context, autoscale.Order) error) http.Handler {
	return jsonHandler(func(ctx context.Context, o autoscale.Order) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.mu.closed {
			return http.ErrServerClosed
		}
		return do(ctx, o)
	})
}

// runningNodes returns the number of running node processes. It first waits for any node that is being started or
// stopped.
func (c *fakeCloud) runningNodes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(c.tour.nodes), (*node).isDown))
}

func (c *fakeCloud) startLocked(ctx context.Context, o autoscale.Order) error {
	if c.mu.seen[o.ID] {
		return nil
	}
	nodes := c.tour.progress.nodes()
	i := slices.IndexFunc(nodes, (*node).isDown)
	if i < 0 {
		return errors.New("the demo has reached its maximum number of nodes")
	}
	n := nodes[i]
	if err := n.startAs(ctx, o.NodeID); err != nil {
		return err
	}
	c.mu.seen[o.ID] = true
	c.tour.showMessage("started %v as %s: %s", n, o.NodeID, o.Reason)
	return n.awaitReady(ctx)
}

func (c *fakeCloud) stopLocked(_ context.Context, o autoscale.Order) error {
	c.mu.seen[o.ID] = true
	for _, n := range c.tour.progress.nodes() {
		if n.memberID() == o.NodeID && !n.isDown() {
			if err := errors.Join(n.stop(), os.RemoveAll(n.config.Dir)); err != nil {
				c.tour.recordError("stop: %v", err)
			}
			c.tour.showMessage("stopped %v, which had handed its data over: %s", n, o.Reason)
		}
	}
	return nil
}
