//go:build system || invariants

package defaults

import (
	"bufio"
	"context"
	"slices"
	"time"

	"example.com/kvstore"
)

// A caller makes sequential calls on the key of its round.
type caller struct {
	*round
	dice        dice
	own         *row
	toldVersion []*op // the caller's ops that returned a version, oldest first
	events      int   // the number of watch events received after catching up
	conns       map[*host]*redisConn
}

func (r *round) newCaller(d dice) *caller {
	return &caller{round: r, dice: d, conns: map[*host]*redisConn{}}
}

// remember saves the version that o returned, for use by the caller's later ops.
func (o *op) remember(v kvstore.Version) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.version, o.toldVersion = v, append(o.toldVersion, o)
}

func (c *caller) withVersions() []*op {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.toldVersion
}

func (c *caller) read() { c.call(named("DB.Get")) }

// call executes one row of the call table on a node or the client.
func (c *caller) call(r *row) {
	if r.needs == knownVersion && c.withVersions() == nil {
		c.read()
	}
	// Porcupine treats two calls as concurrent if one begins at the instant that the other ends.
	time.Sleep(time.Nanosecond)
	ctx, cancel := context.WithTimeout(context.Background(), c.patience)
	defer cancel()
	r.run(c.begin(ctx, r, c.chooseHost(r.way)))
}

func (c *caller) chooseHost(w way) *host {
	switch {
	case w == onClient, w == onEither && c.dice.oneIn(2):
		return nil
	case c.favourite != anyNode:
		return c.hosts[c.favourite].Load()
	}
	return c.hosts[c.dice.IntN(c.nodes)].Load()
}

// begin adds an op to the history. Its outcome is unknown until it is finished.
func (c *caller) begin(ctx context.Context, r *row, h *host) *op {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.begunOps++
	if r.class == causalWrite {
		c.causal++
	}
	o := &op{caller: c, id: c.begunOps, row: r, class: r.class, rule: r.rule, host: h, ctx: ctx}
	o.start, o.end, o.slack = c.Now(), forever, rounding+2*c.skew
	c.history.ops = append(c.history.ops, o)
	return o
}

// again begins another op that belongs to the same call as o.
func (o *op) again() *op { return o.begin(o.ctx, o.row, o.host) }

// leaveToParts removes o from the history, because its sub-calls are recorded as separate ops.
func (o *op) leaveToParts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.history.ops = slices.DeleteFunc(o.history.ops, func(other *op) bool { return other == o })
}

// redis returns the caller's Redis connection to h. If h is down, the connection is already closed.
func (c *caller) redis(h *host) *redisConn {
	if c.conns[h] == nil {
		conn, _ := h.redis.dial()
		c.conns[h] = &redisConn{conn, bufio.NewReader(conn)}
	}
	return c.conns[h]
}

func (c *caller) hangUp() {
	for _, conn := range c.conns {
		_ = conn.Close()
	}
}
