package resp

import (
	"errors"
	"sync"
	"time"

	"example.com/kvstore/internal/bridge"
)

// Memory is counted in two steps. A value is read under a claim on Server.reading, which ends with
// the command. What the reply keeps of it counts towards Server.budget until it is sent. A command
// that finds no room there drops its reply, waits with no claim, and runs again.

const (
	// readBudgetDivisor says which part of Options.BufferBytes there is again for values that are being read.
	readBudgetDivisor = 4
	// smallReplyBytes is the size of a reply that is not counted before it is in the output.
	smallReplyBytes = 256
	// maxReplyBytes bounds the reply to one command for many keys.
	maxReplyBytes = 32 << 20
	// entryBytes is counted towards that for each key or element, beside its length.
	entryBytes = 32
)

// errNoReplyMemory ends a run of a command that only reads. It never reaches a client.
var errNoReplyMemory = errors.New("no room for the reply")

// replyMemory are the bytes that a connection's commands keep, side by side, for their replies.
type replyMemory struct {
	sync.Mutex
	bytes int
}

// memoryUsage is the memory of a connection. Commands that run side by side call it under c.replies.
func (c *conn) memoryUsage() int {
	return cap(c.in.buf) + cap(c.out) + c.backlog.Cap() + c.replies.bytes + c.tx.bytes
}

// waitForMemory calls try until it succeeds, and reports whether that was in time.
func (c *conn) waitForMemory(until time.Time, try func() bool) bool {
	for !try() {
		if c.server.ctx.Err() != nil || !time.Now().Before(until) {
			return false
		}
		time.Sleep(budgetPollInterval)
	}
	return true
}

// reserveReply counts so many bytes for the reply, in the place of fewer, or fails with errNoReplyMemory.
func (r *request) reserveReply(bytes int) error {
	if bytes <= max(r.reservedBytes, smallReplyBytes) || r.nested {
		return nil
	}
	r.replies.Lock()
	defer r.replies.Unlock()
	if !r.server.budget.tryReserve(&r.share, r.memoryUsage()+bytes-r.reservedBytes) {
		r.neededBytes = bytes
		return errNoReplyMemory
	}
	r.replies.bytes += bytes - r.reservedBytes
	r.reservedBytes = bytes
	return nil
}

// reserveMultiKeyReply is keep for a reply that grows with each of many keys.
func (r *request) reserveMultiKeyReply(bytes int) error {
	if bytes > maxReplyBytes {
		return errorf("the reply would be larger than %d bytes; ask for fewer keys at a time, or use SCAN", maxReplyBytes)
	}
	err := r.reserveReply(bytes)
	if err != nil {
		r.neededBytes = min(4*bytes, maxReplyBytes) // so that it does not start again for each key
	}
	return err
}

// releaseExcessReservation gives back what is kept beyond the size of the reply.
func (r *request) releaseExcessReservation() {
	if r.reservedBytes <= r.replyBytes() {
		return
	}
	r.replies.Lock()
	defer r.replies.Unlock()
	r.replies.bytes -= r.reservedBytes - r.replyBytes()
	r.reservedBytes = r.replyBytes()
	r.server.budget.setUsage(&r.share, r.memoryUsage())
}

// dropReply gives back the reply and all room that the command has.
func (r *request) dropReply() {
	r.releaseValueMemory()
	r.reply = nil
	r.parts = nil
	r.partBytes = 0
	r.releaseExcessReservation()
}

// valueMemoryClaim gives the context for the reads of a command for one key.
func (r *request) valueMemoryClaim() *bridge.Claim {
	if r.claim == nil {
		r.claim = r.server.readBudget.Claim(r.ctx)
	}
	return r.claim
}

// releaseValueMemory says that what the command has read is no longer in use.
func (r *request) releaseValueMemory() {
	r.claim.Release()
	r.claim = nil
}

// runWithinBudget runs a command, again if there was no room for its reply.
func (r *request) runWithinBudget() error {
	var until time.Time
	for {
		err := r.cmd.run(r)
		if err == nil && !r.cmd.hasFlag(flagWrites) {
			err = r.reserveReply(r.replyBytes())
		}
		if err == nil {
			r.releaseExcessReservation()
			return nil
		}
		r.dropReply()
		if err != errNoReplyMemory {
			return err
		}
		if until.IsZero() {
			until = time.Now().Add(r.server.timeout)
		}
		if !r.waitForMemory(until, func() bool { return r.reserveReply(r.neededBytes) == nil }) {
			return bridge.ErrFull
		}
	}
}
