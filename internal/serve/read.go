package serve

import (
	"context"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/wire"
)

// The values of all clients are counted as they are read: see package room. Before that each
// connection takes turns with itself, so that little is read in vain for one that is behind. For
// each key it reserves the size of the largest value that it has read lately.
const (
	// maxReading bounds the values in the node, maxReadingEach what is reserved for one
	// connection, and windowBytes for one call.
	maxReading, maxReadingEach, windowBytes = 128 << 20, 32 << 20, 8 << 20
	// A connection begins with firstGuess. Each reply with smaller values lowers the guess by one
	// part in guessDecay, down to leastGuess.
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
	defer p.Free()
	return offer(c.to, &p)
}

// readAndWait gives the room for reading back before it waits, so that a slow client holds up no other.
func (c *call) readAndWait(ctx context.Context) {
	p := failed(errBusy)
	if c.reserve() {
		p = c.answer()
	}
	b := encode(nil, c.to, &p)
	c.release()
	switch n := int64(len(b)); {
	case c.to.Offer(b):
		return
	case n <= smallBytes:
	case c.server.unsent.TryAcquire(n):
		defer c.server.unsent.Free(n)
	default:
		p := failed(errBusy)
		b = encode(nil, c.to, &p)
	}
	c.insist(ctx, b)
}

// reserve waits for room to read in, and reports whether it came in time.
func (c *call) reserve() bool {
	var err error
	c.reserved, err = c.conn.reading.Acquire(c.conn.ctx, c.due(run.Now()), c.need)
	return err == nil
}

func (c *call) release() {
	c.values.Release()
	c.conn.reading.Free(c.reserved)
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

// getMany answers for as many of the first keys as fit into a reply, and as there is room for.
// It reads a window at a time, and waits for room only while it holds nothing.
func (c *call) getMany(ctx context.Context, q *wire.Request) wire.Reply {
	var page wire.Page
	part := wire.Request{Op: q.Op, Entry: wire.Entry{Options: coord.Options{Level: q.Level}}} // without q.Key, which Keys would count
	defer c.values.Hurry(false)
	for rest, alone, kept := q.Entries, false, 0; len(rest) > 0; c.values.Keep(kept) {
		n := min(len(rest), int(max(c.reserved/c.conn.guess.Load(), 1)))
		if alone {
			n = 1
		}
		part.Entries = rest[:n]
		c.values.Hurry(n > 1 || len(page.Results) > 0)
		results := c.server.node.Answer(ctx, &part).Results
		alone = c.values.Short()
		if alone && n == 1 {
			break
		} else if alone {
			continue
		}
		largest := 0
		for i := range results {
			size := results[i].Item.Size()
			largest = max(largest, size)
			kept = kept + size
		}
		c.conn.saw(largest)
		added := page.Add(results)
		if added < len(results) {
			break
		}
		rest = rest[n:]
		alone = n == 1 && largest > room.FreeBytes
	}
	return page.Reply
}
