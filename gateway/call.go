package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/web"
)

const (
	// unmeteredBytes is what a request may hold without counting, so that large ones can't starve
	// small ones.
	unmeteredBytes = room.FreeBytes
	// httpBufferBytes is what net/http buffers: writing so much does not wait for the caller.
	httpBufferBytes = 2 << 10
)

// A call is one request. This file bounds the memory and the time that its caller can take.
type call struct {
	handler *handler
	params
	w              http.ResponseWriter
	r              *http.Request
	conn           net.Conn // nil outside a Server
	delayedByPause bool     // see rejectIfDelayedByPause

	caller access.Caller
	route  *route
	class  access.Class // of the operation

	ctx           context.Context // of writes
	readClaim     room.Claim      // the context of reads, which counts their values
	reservedBytes int64           // what it has of handler.buffered beside that
}

// reserveMemory counts n more bytes against Options.MaxBufferedBytes, until release or the end of the call.
func (c *call) reserveMemory(n int) error {
	if n <= unmeteredBytes {
		return nil
	}
	c.reservedBytes += int64(n)
	if all := c.handler.buffered.Add(int64(n)); all > c.handler.opts.MaxBufferedBytes && all > c.reservedBytes {
		c.releaseMemory(n)
		return fmt.Errorf("%w: other requests hold the gateway's %d bytes of buffers; try again", kvstore.ErrOverloaded, c.handler.opts.MaxBufferedBytes)
	}
	return nil
}

// releaseMemory undoes hold(n).
func (c *call) releaseMemory(n int) {
	if n > unmeteredBytes {
		c.reservedBytes -= int64(n)
		c.handler.buffered.Add(-int64(n))
	}
}

func (c *call) releaseAllMemory() {
	c.releaseMemory(int(c.reservedBytes))
	c.readClaim.Release()
}

// accountForRead sees to it that n bytes which were read are counted. A node has done that while it read them.
func (c *call) accountForRead(n int) error {
	if n > unmeteredBytes && (c.isBudgetExhausted() || !c.readClaim.Cover(n)) {
		return room.ErrFull
	}
	return nil
}

// isBudgetExhausted reports whether the bodies of other requests have left no room at all.
func (c *call) isBudgetExhausted() bool {
	return c.handler.buffered.Beside()-c.reservedBytes > c.handler.opts.MaxBufferedBytes
}

// storeAccountsForReads reports whether the store is known to count values before it reads them.
func (c *call) storeAccountsForReads() bool {
	_, node := bridge.Observed(c.handler.kv).(*kvstore.DB)
	return node
}

// readBody reads the request's body. Memory is taken as bytes arrive, not when they are announced.
func (c *call) readBody() ([]byte, error) {
	limit := c.handler.opts.MaxBodyBytes
	switch n := c.r.ContentLength; {
	case c.r.Body == nil || c.r.Body == http.NoBody:
		return nil, nil
	case n > limit:
		return nil, c.bodyError(&http.MaxBytesError{})
	case n > 0:
		limit = n
	}
	_ = http.NewResponseController(c.w).SetReadDeadline(run.Now().Add(c.handler.opts.Patience)) // not every writer has deadlines
	from := http.MaxBytesReader(c.w, c.r.Body, c.handler.opts.MaxBodyBytes)
	var b []byte
	for {
		if len(b) == cap(b) {
			more := max(len(b), httpBufferBytes)
			if left := limit - int64(len(b)); left >= 0 && left < int64(more) {
				more = int(left) + 1 // room to meet the end
			}
			if err := c.reserveMemory(more); err != nil {
				return nil, err
			}
			b = append(make([]byte, 0, len(b)+more), b...) // slices.Grow would take more than is counted
		}
		n, err := from.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		if err == io.EOF {
			return b, nil
		} else if err != nil {
			return nil, c.bodyError(err)
		}
	}
}

func (c *call) bodyError(err error) error {
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return fmt.Errorf("%w: a body may have %d bytes", kvstore.ErrValueTooLarge, c.handler.opts.MaxBodyBytes)
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return web.Refusal(http.StatusRequestTimeout, "slow_body", fmt.Sprintf("the body did not arrive within %v", c.handler.opts.Patience))
	}
	return invalidf("the body is incomplete: %v", err)
}

// extendWriteDeadline gives the caller Options.Patience to take what is written next.
func (c *call) extendWriteDeadline() { c.setWriteDeadline(run.Now().Add(c.handler.opts.Patience)) }

func (c *call) setWriteDeadline(t time.Time) {
	_ = http.NewResponseController(c.w).SetWriteDeadline(t) // not every writer has deadlines
}

// send answers with a whole body.
func (c *call) send(status int, mediaType string, body []byte) error {
	if err := c.accountForRead(len(body)); err != nil {
		return err
	}
	if c.sendHeader(status, mediaType, len(body)) {
		_, _ = c.w.Write(body) // it fails if the caller is gone
	}
	return nil
}

// sendHeader begins an answer of n bytes, and reports whether they are to follow.
func (c *call) sendHeader(status int, mediaType string, n int) bool {
	if n > httpBufferBytes || c.r.Method == http.MethodHead {
		c.w.Header().Set("Content-Length", strconv.Itoa(n))
		c.extendWriteDeadline()
	}
	web.SetType(c.w, mediaType)
	c.w.WriteHeader(status)
	return c.r.Method != http.MethodHead
}

// sendItem answers with an item in JSON. A large one is encoded twice rather than kept.
func (c *call) sendItem(status int, it kvstore.Item) error {
	size := totalValueBytes(it)
	line := itemTemplate(it)
	if size <= httpBufferBytes {
		var b bytes.Buffer
		_ = line.write(&b) // a buffer takes all
		return c.send(status, web.JSON, b.Bytes())
	}
	if err := c.accountForRead(size); err != nil {
		return err
	}
	var n countingWriter
	_ = line.write(&n) // it cannot fail
	if c.sendHeader(status, web.JSON, int(n)) {
		_ = line.write(c.w) // it fails if the caller is gone
	}
	return nil
}

// A countingWriter counts what is written to it.
type countingWriter int

func (n *countingWriter) Write(b []byte) (int, error) {
	*n += countingWriter(len(b))
	return len(b), nil
}

func (c *call) sendJSON(status int, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return c.send(status, web.JSON, append(body, '\n'))
}

// acknowledgeWrite answers a write, unless it has failed with err.
func (c *call) acknowledgeWrite(err error) error {
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// authorize refuses a request whose caller lacks a right to what its URL names. The keys in the body of a
// batch are left to authorizeKeys.
func (c *call) authorize() error {
	class := c.class
	target := c.key
	switch {
	case strings.HasSuffix(c.route.path, "/"):
		if class == access.Write && (c.isConditional() || c.keepTTL || c.returnCount) {
			class = access.ReadWrite
		}
	case class == access.Follow && c.keyInQuery:
		class = access.Read
		target = joinKey(c.group, c.key)
	case (class == access.Follow || class == access.List) && c.group != nil:
		target = group.Prefix(string(*c.group))
	case class == access.Follow || class == access.List:
		target = c.prefix
	case class == access.Read || class == access.Write:
		class = access.Status
	}
	return c.checkPermission(class, target)
}

// readBodyAndReauthorize reads the body, and judges the request again: the grants may have changed while it arrived.
func (c *call) readBodyAndReauthorize() ([]byte, error) {
	body, err := c.readBody()
	if err != nil {
		return nil, err
	}
	return body, c.authorize()
}

// authorizeKeys refuses a whole batch if its caller lacks the right to one of the keys.
func (c *call) authorizeKeys(keys ...string) error {
	for _, key := range keys {
		if err := c.checkPermission(c.class, key); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) checkPermission(class access.Class, target string) error {
	if c.caller.May(class, target) { // which spares the name its allocation
		return nil
	}
	return c.caller.Check(c.r.Method+" "+c.route.path, class, target)
}
