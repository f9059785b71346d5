package flow

import (
	"sync"
	"time"
)

// MinBulkCost is the cost from which a batch counts as a bulk write. Smaller batches never wait, like single writes.
const MinBulkCost = 16 << 10

// maxReplyDelay keeps a delay from making the owner look hung.
const maxReplyDelay = time.Second

// A ReplyPacer passes an owner's back-pressure on to bulk loads, by delaying the replies to their batches. The storage engine
// can otherwise only hold up its WAL, and with it all other callers.
type ReplyPacer struct {
	mu       sync.Mutex
	nextSlot time.Time
}

// Delay returns how long the reply to a stored batch should wait, so that such batches arrive at the given rate.
func (p *ReplyPacer) Delay(now, deadline time.Time, bytes int64, bytesPerSecond uint64) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	ahead := min(max(p.nextSlot.Sub(now), 0), maxReplyDelay)
	p.nextSlot = now.Add(ahead + time.Duration(float64(bytes)/float64(bytesPerSecond)*float64(time.Second)))
	return min(ahead, deadline.Sub(now)/4)
}
