//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

// A caller makes calls, one after the other, through one node or the client.
type caller struct {
	dice
	s    *sim
	act  *act
	node int
	kv   kvstore.Store
	ctx  context.Context
	// session identifies the caller's session. It is zero if the caller has none.
	session int
	// hasty gives every call a timeout that is too short.
	hasty bool
}

func (s *sim) newCaller(a *act, d dice) *caller {
	c := &caller{dice: d.fork(), s: s, act: a, ctx: context.Background()}
	c.connect()
	if s.sessions && c.oneIn(2) {
		c.ctx, c.session = kvstore.WithSession(c.ctx), 1+c.IntN(999)
	}
	return c
}

func (c *caller) connect() {
	c.node, c.kv = 0, c.s.Node(0)
	if running := c.s.Running(); len(running) > 0 {
		n := oneOf(c.dice, running...)
		c.node, c.kv = n.Index, n
	}
	if c.s.clients && c.oneIn(3) {
		c.node, c.kv = byClient, c.s.client
	}
}

// maxUnknown is the number of writes of unknown outcome after which a key is replaced by a fresh key. Each such
// write may hide a later bug, and doubles the number of orders to search.
const maxUnknown = 8

// maxUndecided limits a register's calls that are in progress or of unknown outcome during a burst, to keep the
// search small.
const maxUndecided = 12

func (s *sim) newKey(of kind, d dice) *key {
	weak := s.sloppy || slices.ContainsFunc(s.levels, func(l kvstore.Consistency) bool { return slices.Contains(minorities, l) })
	k := &key{name: fmt.Sprint(of, "/", len(s.keys)), kind: of, loose: weak && !d.oneIn(3), inMap: d.oneIn(4)}
	k.repeated = s.repeats && of == counter && d.oneIn(2)
	s.keys = append(s.keys, k)
	return k
}

// drawKeys returns up to n distinct random keys of the given kind.
func (c *caller) drawKeys(of kind, n int) (keys []*key) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	for range n {
		slot := &c.s.slots[of][c.IntN(c.act.keys)]
		crowded := c.act.burst > 0 && of == register && (*slot).open+(*slot).unknown >= maxUndecided
		if crowded || (*slot).unknown >= maxUnknown || len((*slot).ops) >= c.act.life {
			*slot = c.s.newKey(of, c.dice)
		}
		if !slices.Contains(keys, *slot) {
			keys = append(keys, *slot)
		}
	}
	return keys
}

// make performs one call on a random key, sometimes with a short timeout.
func (c *caller) make(what call) {
	o := c.begin(what.name, c.drawKeys(what.on, 1)[0])
	c.run(o, func(ctx context.Context, c *caller, o *op) error {
		if limit := c.drawLimit(); limit > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, limit)
			defer cancel()
		}
		return what.do(ctx, c, o)
	})
	if o.err != nil {
		time.Sleep(c.upTo(200 * time.Millisecond))
	}
	if errors.Is(o.err, kvstore.ErrClosed) || c.oneIn(30) {
		c.connect()
	}
}

// drawLimit returns a random timeout for a call, or zero for none.
func (c *caller) drawLimit() time.Duration {
	switch trip := c.s.roundTrip(); {
	case c.oneIn(60) || c.hasty:
		return c.upTo(2 * trip)
	case c.act.impatient:
		return trip + c.upTo(3*trip)
	}
	return 0
}

func (c *caller) begin(name string, k *key) *op {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	c.s.made++
	k.open++
	o := &op{name: name, id: c.s.made, key: k, node: c.node, level: oneOf(c.dice, c.act.levels...), start: c.s.Now()}
	o.incomplete = c.s.incompleteNodes(k)
	if c.session != 0 {
		o.session = c
	}
	return o
}

func (c *caller) run(o *op, do func(context.Context, *caller, *op) error) {
	c.file(o, do(c.ctx, c, o))
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	o.key.open--
}

// file ends o now and appends it to its key's history.
func (c *caller) file(o *op, err error) {
	o.end, o.err, o.outcome = c.s.Now(), err, kvstore.OutcomeOf(err)
	c.s.noteLead()
	if o.end-o.start > c.s.patience() {
		o.owners = c.s.ownersOf(o.key)
	}
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	o.key.ops = append(o.key.ops, o)
	if o.outcome == kvstore.Unknown && o.changes() {
		o.key.unknown++
	}
}

// sibling returns an op that records the same call for another key.
func (o *op) sibling(k *key) *op {
	return &op{name: o.name, id: o.id, key: k, node: o.node, level: o.level, session: o.session, start: o.start, waits: true, lagging: o.lagging}
}

// value returns a value that no other write uses.
func (o *op) value() string { return fmt.Sprint("v", o.id, ".", len(o.writes)) }

// writeLevel returns the op's level, after raising it to a majority unless the key allows weaker writes.
func (o *op) writeLevel() kvstore.Consistency {
	if !o.key.loose && !o.majority() {
		o.level = kvstore.Quorum
	}
	return o.level
}

// drawSloppy returns kvstore.Sloppy for some writes to keys that allow weak writes, and nil otherwise.
func (c *caller) drawSloppy(o *op) kvstore.WriteOption {
	if !c.s.sloppy || !o.key.loose || o.level == kvstore.Strong || c.oneIn(2) {
		return nil
	}
	o.sloppy = true
	return kvstore.Sloppy
}

// padded returns a register's value with the world's padding appended.
func (s *sim) padded(value string) []byte {
	if value == "" {
		return nil
	}
	return []byte(value + strings.Repeat(" ", s.padding))
}

// notStrong lowers the op's level to Quorum for a call that does not support Strong.
func (o *op) notStrong() *op {
	if o.level == kvstore.Strong {
		o.level = kvstore.Quorum
	}
	return o
}

// briefTTL expires within one act. longTTL outlasts the run, but is shorter than the jump of a wrong clock.
const briefTTL, longTTL = 100 * time.Millisecond, 30 * time.Minute

// drawTTL sets a random TTL on o and returns its option, or nil for no TTL. TTLs vary so that a deadline identifies
// its writer.
func (c *caller) drawTTL(o *op) kvstore.PutOption {
	about := oneOf(c.dice, c.act.ttls...)
	if about == 0 {
		return nil
	}
	o.ttl = c.around(about)
	return kvstore.TTL(o.ttl)
}

func (d dice) around(ttl time.Duration) time.Duration {
	return (ttl/2 + d.upTo(ttl)).Truncate(time.Millisecond)
}

// see converts an item to an observation of the op's key.
func (c *caller) see(o *op, it kvstore.Item) *sight {
	seen := &sight{}
	switch {
	case o.key.kind == counter || o.key.kind == set:
		seen.amounts = c.amountsOf(o, it)
	case o.key.kind == siblings:
		seen.amounts = valuesOf(it)
	case it.Found():
		seen.value = strings.TrimSuffix(string(it.Value), strings.Repeat(" ", c.s.padding))
		if !it.Expires.IsZero() {
			seen.expires = it.Expires.Sub(c.s.epoch)
		}
	}
	return seen
}

const field = "field"

func (c *caller) counter(k *key) kvstore.Counter {
	if k.inMap {
		return c.kv.Map(k.name).Counter(field)
	}
	return c.kv.Counter(k.name)
}

func (c *caller) set(k *key) kvstore.Set {
	if k.inMap {
		return c.kv.Map(k.name).Set(field)
	}
	return c.kv.Set(k.name)
}

func (c *caller) amountsOf(o *op, it kvstore.Item) amounts {
	all := amounts{}
	if len(it.Value) == 0 {
		return all
	}
	state, err := crdt.Decode(it.Value)
	if o.key.inMap {
		state, _ = state.Field(crdt.Field{Name: field, Kind: map[kind]crdt.Kind{counter: crdt.CounterKind, set: crdt.SetKind}[o.key.kind]})
	}
	if err == nil && o.key.kind == counter {
		all[""], err = state.Count()
	}
	if err != nil {
		c.s.violates(o, "integrity", err.Error())
	}
	for _, e := range state.Elements() {
		all[e] = 1
	}
	return all
}

// learn saves a version for use in later conditional writes.
func (c *caller) learn(o *op, value string, v kvstore.Version) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if value != "" && o.majority() {
		o.key.known = append(o.key.known, kvstore.Item{Value: []byte(value), Version: v})
	}
}

// recent returns one of the last two elements of a list that sim.mu guards.
func recent[T any](c *caller, list *[]T) (one T, ok bool) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if len(*list) == 0 {
		return one, false
	}
	return (*list)[max(0, len(*list)-1-c.IntN(3)/2)], true
}
