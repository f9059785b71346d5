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
	// maxReadBytes bounds the values in the node, maxReadBytesPerConn what is reserved for one
	// connection, and windowBytes for one call.
	maxReadBytes, maxReadBytesPerConn, windowBytes = 128 << 20, 32 << 20, 8 << 20
	// A connection begins with initialSizeEstimate. Each reply with smaller values lowers the guess by one
	// part in estimateDecayDivisor, down to minSizeEstimate.
	initialSizeEstimate, minSizeEstimate, estimateDecayDivisor = 1 << 20, 64 << 10, 16
	// maxUnsentBytes bounds the replies to reads that wait for room in the queues of all connections.
	maxUnsentBytes = 64 << 20
)

// serveRead answers a request that changes nothing. The reply may be large, so it is not kept for a
// client that is behind: the read is done again when its turn has come.
func (c *call) serveRead() {
	if c.conn.blockedReplies.Load() > 0 || !c.readAndTryReply() {
		c.replyInTurn(c.readAndReplyWithRetry)
	}
}

func (c *call) readAndTryReply() bool {
	defer c.releaseReadMemory()
	p := errorReply(errBusy)
	if c.reserveReadMemory() {
		if c.conn.blockedReplies.Load() > 0 { // since it began to wait
			return false
		}
		p = c.execute()
	}
	defer p.Free()
	return tryReply(c.responder, &p)
}

// readAndReplyWithRetry gives the room for reading back before it waits, so that a slow client holds up no other.
func (c *call) readAndReplyWithRetry(ctx context.Context) {
	p := errorReply(errBusy)
	if c.reserveReadMemory() {
		p = c.execute()
	}
	b := appendReply(nil, c.responder, &p)
	c.releaseReadMemory()
	switch n := int64(len(b)); {
	case c.responder.Offer(b):
		return
	case n <= smallBytes:
	case c.server.unsentBudget.TryAcquire(n):
		defer c.server.unsentBudget.Free(n)
	default:
		p := errorReply(errBusy)
		b = appendReply(nil, c.responder, &p)
	}
	c.sendWithRetry(ctx, b)
}

// reserveReadMemory waits for room to read in, and reports whether it came in time.
func (c *call) reserveReadMemory() bool {
	var err error
	c.reserved, err = c.conn.readBudget.Acquire(c.conn.ctx, c.workDeadline(run.Now()), c.estimatedReadBytes)
	return err == nil
}

func (c *call) releaseReadMemory() {
	c.values.Release()
	c.conn.readBudget.Free(c.reserved)
	c.reserved = 0
}

func (c *call) estimatedReadBytes() int64 {
	if c.q.Op == wire.Scan {
		return windowBytes
	}
	return min(int64(max(len(c.q.Entries), 1))*c.conn.sizeEstimate.Load(), windowBytes)
}

// noteValueSize adapts the guess to the largest value of a read.
func (c *conn) noteValueSize(size int) {
	for {
		old := c.sizeEstimate.Load()
		if next := max(int64(size), old-old/estimateDecayDivisor, minSizeEstimate); next == old || c.sizeEstimate.CompareAndSwap(old, next) {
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
		n := min(len(rest), int(max(c.reserved/c.conn.sizeEstimate.Load(), 1)))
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
		c.conn.noteValueSize(largest)
		added := page.Add(results)
		if added < len(results) {
			break
		}
		rest = rest[n:]
		alone = n == 1 && largest > room.FreeBytes
	}
	return page.Reply
}
