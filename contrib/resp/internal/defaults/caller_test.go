package defaults

import (
	"bufio"
	"context"
	"slices"
	"time"

	"example.com/kvstore"
)

// A caller makes one call after the other.
type caller struct {
	*round
	dice        dice
	own         *row
	toldVersion []*op // its ops that were told a version, the latest last
	events      int   // that its watches have told after their beginning
	conns       map[*host]*redisConn
}

func (r *round) newCaller(d dice) *caller {
	return &caller{round: r, dice: d, conns: map[*host]*redisConn{}}
}

// remember leaves a version that the op has told to the later ops of its caller.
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

// call makes the call of a row, at some node.
func (c *caller) call(r *row) {
	if r.needs == knownVersion && c.withVersions() == nil {
		c.read()
	}
	time.Sleep(time.Nanosecond) // Porcupine takes calls for concurrent if one begins at the very moment at which the other ends.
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

// again begins a further op of the same call.
func (o *op) again() *op { return o.begin(o.ctx, o.row, o.host) }

// leaveToParts takes an op out of the history, whose place the ops of its parts take.
func (o *op) leaveToParts() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.history.ops = slices.DeleteFunc(o.history.ops, func(other *op) bool { return other == o })
}

// redis gives the caller's connection to a host. That to a host which is down is closed from the start.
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
