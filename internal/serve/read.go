package serve

import (
	"context"

	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/wire"
)

// The size of a value is known only when it has been read. So a read reserves, for each key, the
// size of the largest value that its connection has read lately.
const (
	// maxReading bounds what is reserved in the node, maxReadingEach for one connection, and
	// windowBytes for one call.
	maxReading, maxReadingEach, windowBytes = 128 << 20, 32 << 20, 8 << 20
	// A connection begins with firstGuess. Each reply with smaller values lowers the guess by one
	// part in guessDecay, down to leastGuess, which limits the harm when it is wrong.
	firstGuess, leastGuess, guessDecay = 1 << 20, 64 << 10, 16
	// maxUnsent bounds the replies to reads that wait for room in the queues of all connections.
	maxUnsent = 64 << 20
)

// read answers a request that changes nothing. The reply may be large, so it is not kept for a
// client that is behind: the read is done again when its turn has come.
func (c *call) read() {
	if c.conn.stuck.Load() > 0 || !c.readAndOffer() {
		c.inTurn(c.readAndWait)
	}
}

func (c *call) readAndOffer() bool {
	defer c.release()
	p := failed(errBusy)
	if c.reserve() {
		if c.conn.stuck.Load() > 0 { // since it began to wait
			return false
		}
		p = c.answer()
	}
	return offer(c.to, &p)
}

// readAndWait gives the room for reading back before it waits, so that a slow client holds up no other.
func (c *call) readAndWait(ctx context.Context) {
	p := failed(errBusy)
	if c.reserve() {
		p = c.answer()
	}
	b := p.Append(nil)
	c.release()
	switch n := int64(len(b)); {
	case c.to.Offer(b):
		return
	case n <= smallBytes:
	case c.server.unsent.try(n):
		defer c.server.unsent.free(n)
	default:
		p := failed(errBusy)
		b = p.Append(nil)
	}
	c.insist(ctx, b)
}

// reserve waits for room to read in, and reports whether it came in time.
func (c *call) reserve() bool {
	due := c.due(run.Now())
	n, ok := c.conn.reading.take(c.conn.ctx, due, c.need)
	if !ok {
		return false
	}
	if c.reserved, ok = c.server.reading.take(c.conn.ctx, due, func() int64 { return n }); !ok {
		c.conn.reading.free(n)
	}
	return ok
}

func (c *call) release() {
	c.server.reading.free(c.reserved)
	c.conn.reading.free(c.reserved)
	c.reserved = 0
}

func (c *call) need() int64 {
	if c.q.Op == wire.Scan {
		return windowBytes
	}
	return min(int64(max(len(c.q.Entries), 1))*c.conn.guess.Load(), windowBytes)
}

// saw adapts the guess to the largest value of a read.
func (c *conn) saw(size int) {
	for {
		old := c.guess.Load()
		if next := max(int64(size), old-old/guessDecay, leastGuess); next == old || c.guess.CompareAndSwap(old, next) {
			return
		}
	}
}

// getMany answers for as many of the first keys as fit into a reply. It reads a window at a time.
func (c *call) getMany(ctx context.Context, q *wire.Request) wire.Reply {
	var page wire.Page
	part := wire.Request{Op: q.Op, Entry: wire.Entry{Level: q.Level}} // without q.Key, which Keys would count
	for rest := q.Entries; len(rest) > 0; rest = rest[len(part.Entries):] {
		part.Entries = rest[:min(len(rest), int(max(c.reserved/c.conn.guess.Load(), 1)))]
		largest, fits := 0, true
		for _, r := range c.server.node.Answer(ctx, &part).Results {
			largest, fits = max(largest, r.Item.Size()), fits && page.Add(r)
		}
		if c.conn.saw(largest); !fits {
			break
		}
	}
	return page.Reply
}
