package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore/transport"
)

const (
	networkDelay = 250 * time.Microsecond
	pollEvery    = 250 * time.Millisecond
)

// A thinCluster is a cluster whose nodes share this process.
type thinCluster struct {
	*thinRun
	members []*thinNode
	network *transport.Network // nil in real time, where the nodes use TCP on the loopback
}

// withCluster runs a trial on three nodes that each hold the whole image.
func (r *thinRun) withCluster(ctx context.Context, trial func(*thinCluster) error) error {
	c := &thinCluster{thinRun: r}
	if !r.isRealTime {
		delay := func(transport.Link, uint64) transport.Fate { return transport.Fate{Delay: networkDelay} }
		c.network = transport.NewNetwork(&transport.NetworkOptions{Fate: delay})
	}
	err := c.form(ctx)
	if err == nil {
		err = trial(c)
	}
	for _, n := range c.members {
		err = errors.Join(err, n.close())
	}
	return err
}

// form starts an empty cluster, and restarts it with the image. The image's records are then older than the horizon
// and equal on all nodes, as they would be after a long life.
func (c *thinCluster) form(ctx context.Context) error {
	for range 3 {
		if err := c.addMember(1); err != nil {
			return err
		}
	}
	if err := c.awaitFirstHorizon(ctx); err != nil {
		return err
	}
	for _, step := range []func(*thinNode) error{(*thinNode).close, (*thinNode).adoptImage, (*thinNode).open} {
		for _, n := range c.members {
			if err := step(n); err != nil {
				return err
			}
		}
	}
	if err := c.awaitReady(ctx); err != nil {
		return err
	}
	// The reads that follow a start should not count for the trial.
	return pause(ctx, 10*time.Second)
}

// addMember starts a new, empty node.
func (c *thinCluster) addMember(weight float64) error {
	number := len(c.members) + 1
	id := fmt.Sprint("n", number)
	n := c.newNode(id)
	n.options.Weight = weight
	n.options.Listen = "127.0.0.1:0"
	if c.network != nil {
		n.options.Listen = id + ":1"
		n.options.Transport = c.network.Transport(id)
		n.options.Seed = uint64(number)
	}
	for _, other := range c.members {
		n.options.Seeds = append(n.options.Seeds, other.options.Listen)
	}
	if err := n.open(); err != nil {
		return err
	}
	// The node must keep its port when it restarts.
	n.options.Listen = n.db.Addr()
	c.members = append(c.members, n)
	return nil
}

func (c *thinCluster) awaitReady(ctx context.Context) error {
	for _, n := range c.members {
		if err := n.db.Ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (c *thinCluster) awaitFirstHorizon(ctx context.Context) error {
	if err := c.awaitReady(ctx); err != nil {
		return err
	}
	if _, err := c.members[0].db.Put(ctx, "first", []byte("write")); err != nil {
		return err
	}
	written := time.Now()
	return c.awaitThat(ctx, "the first horizon", func() bool {
		for _, n := range c.members {
			if m := n.db.Metrics(); m.Rounds == 0 || m.HorizonAge >= time.Since(written) {
				return false
			}
		}
		return true
	})
}

// awaitThat polls isDone until it reports true.
func (c *thinCluster) awaitThat(ctx context.Context, what string, isDone func() bool) error {
	return c.await(ctx, pollEvery, func() error {
		if !isDone() {
			return fmt.Errorf("waiting for %s", what)
		}
		return nil
	})
}

// measureUnderLoad measures a step while the first node receives c.rate calls a second.
func (c *thinCluster) measureUnderLoad(ctx context.Context, name string, step func() (note string, err error)) error {
	if c.rate <= 0 {
		return c.measure(name, c.members, step)
	}
	return c.measure(name, c.members, func() (string, error) {
		stopLoad := startLoad(ctx, c.members[0].db, c.keys, c.valueOf, c.rate)
		note, err := step()
		calls, loadErr := stopLoad()
		return fmt.Sprintf("%s; %v", note, calls), errors.Join(err, loadErr)
	})
}
