package serve

import (
	"encoding/json"
	"hash/fnv"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
)

// readyEvery is how often awaitLayout looks whether the node has become ready.
const readyEvery = 20 * time.Millisecond

// awaitLayout answers with the layout as soon as that differs from the one whose digest the client
// has, and else with nothing after a heartbeat. Each answer has a reading of the clock.
func (c *call) awaitLayout() {
	var known wire.Known
	if json.Unmarshal(c.q.Value, &known) != nil {
		c.reply(failed(wire.ErrMalformed))
		return
	}
	s := c.server
	for until := run.Now().Add(wire.Heartbeat); !s.Draining(); {
		v := s.cluster.View()
		layout, wait := s.node.Layout(v), until.Sub(run.Now())
		layout.Clock, layout.Watches = s.clock.id, true
		layout.Bundles = layout.Bundles && c.conn.caller.HasAll() // else one refused key would fail the calls beside it
		p := wire.Reply{Number: digest(layout)}
		if p.Number != c.q.Number {
			if layout.Epoch > known.Epoch {
				layout.Ring, _ = v.Ring.AppendBinary(nil) // it cannot fail
			}
			p.Body, p.Err = json.Marshal(layout)
		}
		if p.Number != c.q.Number || wait <= 0 {
			p.Reading = s.clock.read(run.Now())
			c.reply(p)
			return
		}
		if !layout.Ready {
			wait = min(wait, readyEvery)
		}
		select {
		case <-v.Replaced():
		case <-time.After(wait):
		case <-s.closing:
		case <-c.conn.ctx.Done():
			return
		}
	}
	c.reply(failed(errClosing))
}

// digest is never 0.
func digest(l wire.Layout) uint64 {
	h := fnv.New64a()
	_ = json.NewEncoder(h).Encode(l) // neither can fail
	return h.Sum64() | 1
}

// Draining reports whether Drain was called.
func (s *Server) Draining() bool {
	select {
	case <-s.closing:
		return true
	default:
		return false
	}
}
