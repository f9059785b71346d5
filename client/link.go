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
	// heartbeatTimeout is how long a node may leave a call that waits for news unanswered before it counts as gone.
	heartbeatTimeout = 3 * wire.Heartbeat
	// Pauses between attempts to connect grow from the first to the second.
	minRedialBackoff, maxRedialBackoff = 20 * time.Millisecond, 500 * time.Millisecond
)

// A link is the connection of one lane to one address. It always has an AwaitLayout pending, by
// which the node tells of changes. It carries calls only after the first answer: a node that has given
// that waits for the client before it closes.
type link struct {
	*memberTracker
	addr string
	lane int

	// Written by keep, under members.mu.
	route *route // nil while the node does not answer
	err   error  // why not; nil before the first attempt has ended
}

// reconnectLoop connects again and again, until nobody tells of the address any more.
func (l *link) reconnectLoop() {
	for pause, wanted := minRedialBackoff, true; wanted; pause = min(2*pause, maxRedialBackoff) {
		peer := l.lanes[l.lane].Peer(l.addr)
		err := l.pollLayout(peer)
		if l.route != nil {
			pause = minRedialBackoff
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
			wanted = !lost || slices.Contains(l.wantedAddrsLocked(), l.addr)
			if !wanted {
				l.mu.links = slices.DeleteFunc(l.mu.links, func(other *link) bool { return other == l })
			}
		})
		if !l.life.Pause(l.jitter(pause)) {
			return
		}
	}
}

// pollLayout takes in what a node tells, until that fails.
func (l *link) pollLayout(peer *transport.Peer) error {
	for q := (wire.Request{Op: wire.AwaitLayout}); ; {
		q.Value, _ = json.Marshal(wire.Known{Epoch: l.table.Load().epoch}) // it cannot fail
		var a answer
		answers, err := sendAsync(peer, &q, run.Now().Add(heartbeatTimeout))
		if errors.Is(err, transport.ErrBusy) && l.life.Pause(minRedialBackoff) {
			continue
		} else if err == nil {
			a, err = run.Wait(l.life.Context(), run.Forever, answers)
		}
		if err = cmp.Or(err, a.transportErr, a.Err); err != nil {
			return err
		}
		q.Number = a.Number
		if a.Body != nil || l.route == nil {
			var layout wire.Layout
			if err = json.Unmarshal(a.Body, &layout); err == nil {
				l.update(func() { err = l.applyLayoutLocked(l, peer, layout, a.Reading) })
			}
			if err != nil {
				return err
			}
		} else {
			l.route.clock.addReading(a.Reading, monotonicNow())
		}
		l.route.health.noteReply(monotonicNow())
		peer.Ping()
	}
}

// A answerChan has room for one answer.
type answerChan chan answer

func (m answerChan) Complete(_ uint64, reply []byte, err error) { m <- decodeAnswer(reply, err) }

// sendAsync sends a request that is no caller's, so that Close does not wait for it.
func sendAsync(peer *transport.Peer, q *wire.Request, deadline time.Time) (<-chan answer, error) {
	answers := make(answerChan, 1)
	return answers, peer.Call(uint8(q.Op), deadline, nil, q.Append(nil), answers, 0)
}

// maxClockReadings is of how many readings the best counts. Several, so that one that was held up does
// no harm; few, so that the two clocks may drift or stand still.
const maxClockReadings = 4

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

// addReading takes in a reading that was received no later than now.
func (c *nodeClock) addReading(reading time.Duration, now instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) == maxClockReadings {
		c.mu.ahead = slices.Delete(c.mu.ahead, 0, 1)
	}
	c.mu.ahead = append(c.mu.ahead, reading-now)
	c.ahead.Store(int64(slices.Max(c.mu.ahead)))
}

func (c *nodeClock) toNodeDeadline(t time.Time) wire.Deadline {
	at := min(t.Sub(clockOrigin), math.MaxInt64/2) // so that the sum does not overflow
	return wire.Deadline{Clock: c.id, At: max(at+time.Duration(c.ahead.Load()), 0)}
}
