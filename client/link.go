package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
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
	// heartbeatTimeout is how long a node may leave a long poll unanswered before it is considered down.
	heartbeatTimeout = 3 * wire.Heartbeat
	// The delay between connection attempts doubles from minRedialBackoff to maxRedialBackoff.
	minRedialBackoff = 20 * time.Millisecond
	maxRedialBackoff = 500 * time.Millisecond
)

// A link maintains one connection to one address. It keeps a long poll (wire.AwaitLayout) pending, through which
// the node reports cluster changes.
//
// Calls use the link only after the first poll is answered. The answer shows that the node knows of this client,
// and will wait for the client's calls before shutting down.
type link struct {
	*memberTracker
	addr string
	lane int

	// These fields are written by reconnectLoop while it holds memberTracker.mu.
	route *route // nil while the node does not answer
	// err is why the node is unreachable. It is nil while the node answers, and during the first connection
	// attempt.
	err error
}

// reconnectLoop keeps the link connected until its address no longer belongs to a seed or member.
func (l *link) reconnectLoop() {
	for pause, wanted := minRedialBackoff, true; wanted; pause = min(2*pause, maxRedialBackoff) {
		peer := l.lanes[l.lane].Peer(l.addr)
		err := l.pollClusterLayout(peer)
		if l.route != nil {
			pause = minRedialBackoff
			l.route.health.unresponsive.Store(true)
		}
		// The poll has failed, but the connection may still deliver replies to other calls. Close it only if it is
		// broken, or leads to the wrong cluster or node.
		lost := errs.IsAny(err, transport.ErrDown, transport.ErrClosed) && !errors.Is(err, transport.ErrLeaving)
		if lost || errs.IsAny(err, transport.ErrWrongCluster, errWrongNode) {
			peer.Close()
			lost = true
		}
		l.updateAndPublishRoutes(func() {
			l.route = nil
			l.err = err
			wanted = !lost || slices.Contains(l.wantedAddrsLocked(), l.addr)
			if !wanted {
				l.mu.links = slices.DeleteFunc(l.mu.links, func(other *link) bool { return other == l })
			}
		})
		if !l.life.SleepUnlessStopped(l.jitter(pause)) {
			return
		}
	}
}

// pollClusterLayout long-polls the node for changes to the cluster layout and applies them, until a request fails.
func (l *link) pollClusterLayout(peer *transport.Peer) error {
	for q := (wire.Request{Op: wire.AwaitLayout}); ; {
		q.Value, _ = json.Marshal(wire.LayoutRequest{Epoch: l.table.Load().epoch}) // Encoding this struct cannot fail.
		var a replyOrError
		answers, err := sendAsync(peer, &q, time.Now().Add(heartbeatTimeout))
		if errors.Is(err, transport.ErrBusy) && l.life.SleepUnlessStopped(minRedialBackoff) {
			continue
		} else if err == nil {
			a, err = run.Wait(l.life.Context(), run.Forever, answers)
		}
		if err = cmp.Or(err, a.transportErr, a.Err); err != nil {
			return err
		}
		if err := l.withdrawIfWrongNode(peer.Remote()); err != nil {
			return err
		}
		q.Number = a.Number
		if a.Body != nil || l.route == nil {
			var layout wire.ClusterLayout
			if err = json.Unmarshal(a.Body, &layout); err == nil {
				l.updateAndPublishRoutes(func() { err = l.applyLayoutLocked(l, peer, layout, a.ClockReading) })
			}
			if err != nil {
				return err
			}
		} else {
			l.route.clock.addReading(a.ClockReading, monotonicNow())
		}
		l.route.health.recordReply(monotonicNow())
		l.route.health.isolation.probeIfSuspected(peer)
		peer.Ping()
	}
}

var errWrongNode = errors.New("the address leads to another node")

// withdrawIfWrongNode returns errWrongNode if the link should be dialed again because its name was stale. It first
// takes the link out of the routing table, and gives the calls in flight time to finish.
func (l *link) withdrawIfWrongNode(remote transport.Identity) error {
	if remote.Addr == l.addr || remote.Addr == "" {
		return nil
	}
	wasInUse := l.route != nil
	l.mu.Lock()
	wrong := l.leadsToWrongNodeLocked(remote)
	if wrong {
		// Clear the route under the same lock, so that two links to one node do not both give way.
		l.route = nil
	}
	l.mu.Unlock()
	if !wrong {
		return nil
	}
	err := fmt.Errorf("%w, %q; if this persists, check what it resolves to", errWrongNode, remote.Node)
	if wasInUse {
		l.updateAndPublishRoutes(func() { l.err = err })
		l.life.SleepUnlessStopped(heartbeatTimeout)
	}
	return err
}

// leadsToWrongNodeLocked reports whether the link has a member's address, and the client can do without the other node
// that answers there. Calls are routed by node ID, so the only connection to a member is useful under any address.
func (l *link) leadsToWrongNodeLocked(remote transport.Identity) bool {
	return slices.ContainsFunc(l.mu.links, func(other *link) bool {
		r := other.route
		if other == l || other.lane != l.lane || r == nil || !slices.Contains(r.Addrs, l.addr) {
			return false
		}
		isMember := l.mu.ring == nil || l.mu.ring.Index(remote.Node) >= 0
		return r.Node == remote.Node || (r.Ready && !isMember)
	})
}

// A replyChan receives the reply to one request. It has capacity 1.
type replyChan chan replyOrError

func (m replyChan) Complete(_ uint64, reply []byte, err error) { m <- decodeReplyOrError(reply, err) }

// sendAsync sends an internal request and returns a channel for its answer. Close does not wait for such requests.
func sendAsync(peer *transport.Peer, q *wire.Request, deadline time.Time) (<-chan replyOrError, error) {
	answers := make(replyChan, 1)
	return answers, peer.Call(uint8(q.Op), deadline, nil, q.Append(nil), answers, 0)
}

// maxClockReadings is how many recent readings of a node's clock are kept. Keeping several tolerates a delayed
// reading, and keeping only a few lets the estimate follow clocks that drift or pause.
const maxClockReadings = 4

// A nodeClockEstimate converts the client's deadlines to one node's monotonic clock, using clock readings from the node's
// replies. It ignores the time that a reply spends in transit, which makes converted deadlines slightly early.
type nodeClockEstimate struct {
	id uint64
	// ahead is a lower bound, in nanoseconds, on how far the node's clock is ahead of the client's.
	ahead atomic.Int64

	mu struct {
		sync.Mutex
		// ahead contains the clock offset computed from each recent reading.
		ahead []time.Duration
	}
}

// addReading updates the estimated clock offset. reading is the node's time from a reply, and now is the client's
// time after that reply arrived.
func (c *nodeClockEstimate) addReading(reading time.Duration, now monotonicTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) == maxClockReadings {
		c.mu.ahead = slices.Delete(c.mu.ahead, 0, 1)
	}
	c.mu.ahead = append(c.mu.ahead, reading-now)
	c.ahead.Store(int64(slices.Max(c.mu.ahead)))
}

func (c *nodeClockEstimate) toNodeDeadline(t time.Time) wire.Deadline {
	// Cap the deadline so that adding the clock offset cannot overflow.
	at := min(t.Sub(clockOrigin), math.MaxInt64/2)
	return wire.Deadline{Clock: c.id, At: max(at+time.Duration(c.ahead.Load()), 0)}
}
