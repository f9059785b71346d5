package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/transport"
)

const (
	// answerWithin is how long a node may leave a call that waits for news unanswered before it counts as gone.
	answerWithin = 3 * wire.Heartbeat
	// Pauses between attempts to connect grow from the first to the second.
	firstRedial, lastRedial = 20 * time.Millisecond, 500 * time.Millisecond
)

// A link is the connection of one lane to one address. It always has an AwaitLayout pending, by
// which the node tells of changes. It carries calls only after the first answer: a node that has given
// that waits for the client before it closes.
type link struct {
	*members
	addr string
	lane int

	// Written by keep, under members.mu.
	route *route // nil while the node does not answer
	err   error  // why not; nil before the first attempt has ended
}

// keep connects again and again, until nobody tells of the address any more.
func (l *link) keep() {
	for pause, wanted := firstRedial, true; wanted; pause = min(2*pause, lastRedial) {
		peer := l.lanes[l.lane].Peer(l.addr)
		err := l.follow(peer)
		if l.route != nil {
			pause = firstRedial
			l.route.health.silent.Store(true)
		}
		// On a connection that is still there, answers may yet come.
		lost := errs.Is(err, transport.ErrDown, transport.ErrClosed) && !errors.Is(err, transport.ErrLeaving)
		if lost || errors.Is(err, transport.ErrWrongCluster) {
			peer.Close()
			lost = true
		}
		l.update(func() {
			l.route = nil
			l.err = err
			wanted = !lost || slices.Contains(l.wantedLocked(), l.addr)
			if !wanted {
				l.mu.links = slices.DeleteFunc(l.mu.links, func(other *link) bool { return other == l })
			}
		})
		if !l.life.Pause(l.jitter(pause)) {
			return
		}
	}
}

// follow takes in what a node tells, until that fails.
func (l *link) follow(peer *transport.Peer) error {
	for q := (wire.Request{Op: wire.AwaitLayout}); ; {
		q.Value, _ = json.Marshal(wire.Known{Epoch: l.table.Load().epoch}) // it cannot fail
		var a answer
		answers, err := post(peer, &q, run.Now().Add(answerWithin))
		if errors.Is(err, transport.ErrBusy) && l.life.Pause(firstRedial) {
			continue
		} else if err == nil {
			a, err = run.Wait(l.life.Context(), run.Forever, answers)
		}
		if err = cmp.Or(err, a.lost, a.Err); err != nil {
			return err
		}
		q.Number = a.Number
		if a.Body != nil || l.route == nil {
			var layout wire.Layout
			if err = json.Unmarshal(a.Body, &layout); err == nil {
				l.update(func() { err = l.learnLocked(l, peer, layout, a.Reading) })
			}
			if err != nil {
				return err
			}
		} else {
			l.route.clock.note(a.Reading, clock())
		}
		l.route.health.hear(clock())
		peer.Ping()
	}
}

// A mailbox has room for one answer.
type mailbox chan answer

func (m mailbox) Complete(_ uint64, reply []byte, err error) { m <- answerOf(reply, err) }

// post sends a request that is no caller's, so that Close does not wait for it.
func post(peer *transport.Peer, q *wire.Request, deadline time.Time) (<-chan answer, error) {
	answers := make(mailbox, 1)
	return answers, peer.Call(uint8(q.Op), deadline, nil, q.Append(nil), answers, 0)
}

// keptReadings is of how many readings the best counts. Several, so that one that was held up does
// no harm; few, so that the two clocks may drift or stand still.
const keptReadings = 4

// A nodeClock turns deadlines into readings of one node's clock. A reading is taken as made when
// it was received, so a deadline errs on the early side, by the time that the reading was under way.
type nodeClock struct {
	id    uint64
	ahead atomic.Int64 // of the client's clock, at least: the largest of mu.ahead

	mu struct {
		sync.Mutex
		ahead []time.Duration // by each of the last readings
	}
}

// note takes in a reading that was received no later than now.
func (c *nodeClock) note(reading time.Duration, now instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) == keptReadings {
		c.mu.ahead = slices.Delete(c.mu.ahead, 0, 1)
	}
	c.mu.ahead = append(c.mu.ahead, reading-now)
	c.ahead.Store(int64(slices.Max(c.mu.ahead)))
}

func (c *nodeClock) deadline(t time.Time) wire.Deadline {
	at := min(t.Sub(origin), math.MaxInt64/2) // so that the sum does not overflow
	return wire.Deadline{Clock: c.id, At: max(at+time.Duration(c.ahead.Load()), 0)}
}
