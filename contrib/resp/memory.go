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
	// readingShare says which part of Options.BufferBytes there is again for values that are being read.
	readingShare = 4
	// smallReplyBytes is the size of a reply that is not counted before it is in the output.
	smallReplyBytes = 256
	// maxReplyBytes bounds the reply to one command for many keys.
	maxReplyBytes = 32 << 20
	// entryBytes is counted towards that for each key or element, beside its length.
	entryBytes = 32
)

// errNoRoom ends a run of a command that only reads. It never reaches a client.
var errNoRoom = errors.New("no room for the reply")

// replies are the bytes that a connection's commands keep, side by side, for their replies.
type replies struct {
	sync.Mutex
	bytes int
}

// held is the memory of a connection. Commands that run side by side call it under c.replies.
func (c *conn) held() int {
	return cap(c.in.buf) + cap(c.out) + c.backlog.Cap() + c.replies.bytes + c.tx.bytes
}

// awaitRoom calls try until it succeeds, and reports whether that was in time.
func (c *conn) awaitRoom(until time.Time, try func() bool) bool {
	for !try() {
		if c.server.ctx.Err() != nil || !time.Now().Before(until) {
			return false
		}
		time.Sleep(roomPoll)
	}
	return true
}

// keep counts so many bytes for the reply, in the place of fewer, or fails with errNoRoom.
func (r *request) keep(bytes int) error {
	if bytes <= max(r.kept, smallReplyBytes) || r.nested {
		return nil
	}
	r.replies.Lock()
	defer r.replies.Unlock()
	if !r.server.budget.try(&r.share, r.held()+bytes-r.kept) {
		r.wanted = bytes
		return errNoRoom
	}
	r.replies.bytes += bytes - r.kept
	r.kept = bytes
	return nil
}

// gather is keep for a reply that grows with each of many keys.
func (r *request) gather(bytes int) error {
	if bytes > maxReplyBytes {
		return errorf("the reply would be larger than %d bytes; ask for fewer keys at a time, or use SCAN", maxReplyBytes)
	}
	err := r.keep(bytes)
	if err != nil {
		r.wanted = min(4*bytes, maxReplyBytes) // so that it does not start again for each key
	}
	return err
}

// trim gives back what is kept beyond the size of the reply.
func (r *request) trim() {
	if r.kept <= r.replyBytes() {
		return
	}
	r.replies.Lock()
	defer r.replies.Unlock()
	r.replies.bytes -= r.kept - r.replyBytes()
	r.kept = r.replyBytes()
	r.server.budget.set(&r.share, r.held())
}

// dropReply gives back the reply and all room that the command has.
func (r *request) dropReply() {
	r.releaseValues()
	r.reply = nil
	r.parts = nil
	r.partBytes = 0
	r.trim()
}

// claimValues gives the context for the reads of a command for one key.
func (r *request) claimValues() *bridge.Claim {
	if r.claim == nil {
		r.claim = r.server.reading.Claim(r.ctx)
	}
	return r.claim
}

// releaseValues says that what the command has read is no longer in use.
func (r *request) releaseValues() {
	r.claim.Release()
	r.claim = nil
}

// runInRoom runs a command, again if there was no room for its reply.
func (r *request) runInRoom() error {
	var until time.Time
	for {
		err := r.cmd.run(r)
		if err == nil && !r.cmd.has(writes) {
			err = r.keep(r.replyBytes())
		}
		if err == nil {
			r.trim()
			return nil
		}
		r.dropReply()
		if err != errNoRoom {
			return err
		}
		if until.IsZero() {
			until = time.Now().Add(r.server.timeout)
		}
		if !r.awaitRoom(until, func() bool { return r.keep(r.wanted) == nil }) {
			return bridge.ErrFull
		}
	}
}
