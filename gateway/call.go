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
	"example.com/kvstore/internal/access"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/load/room"
	"example.com/kvstore/internal/web"
)

const (
	// Allocations of up to unmeteredBytes are exempt from the memory budget. Small requests therefore still succeed
	// when large ones have used up the budget.
	unmeteredBytes = room.FreeBytes
	// httpBufferBytes is the size of net/http's response buffer. A write of up to this size does not block on the
	// client.
	httpBufferBytes = 2 << 10
)

// A call holds the state of one HTTP request. The methods in this file limit the memory and time that a client can
// consume.
type call struct {
	handler *handler
	params
	w    http.ResponseWriter
	r    *http.Request
	conn net.Conn // nil if the handler runs in the application's own http.Server
	// delayedByPause is set if the request may have been waiting while the process was paused, as by SIGSTOP. Such
	// a write is rejected, because its client may have given up long ago.
	delayedByPause bool

	caller access.Caller
	route  *route
	class  access.Class // the permission that the operation requires

	// ctx is the context for writes to the store.
	ctx context.Context
	// readClaim is the context for reads from the store. It charges the values read to the memory budget.
	readClaim room.Claim
	// reservedBytes is how much of the gateway's memory budget this request holds through reserveMemory. Values
	// read from the store are counted in readClaim instead.
	reservedBytes int64
}

// reserveMemory charges n bytes to Options.MaxBufferedBytes, until releaseMemory is called or the request ends.
func (c *call) reserveMemory(n int) error {
	if n <= unmeteredBytes {
		return nil
	}
	c.reservedBytes += int64(n)
	if all := c.handler.buffered.Add(int64(n)); all > c.handler.opts.MaxBufferedBytes && all > c.reservedBytes {
		c.releaseMemory(n)
		return fmt.Errorf("%w: other requests are using the gateway's %d bytes of buffers; try again",
			kvstore.ErrOverloaded, c.handler.opts.MaxBufferedBytes)
	}
	return nil
}

// releaseMemory undoes reserveMemory(n).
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

// chargeReadToMemoryBudget ensures that n bytes read from the store count against the gateway's memory budget. If the store
// has already charged them, as a *kvstore.DB does, they are not counted twice.
func (c *call) chargeReadToMemoryBudget(n int) error {
	if n > unmeteredBytes && (c.isMemoryBudgetExhausted() || !c.readClaim.Cover(n)) {
		return room.ErrFull
	}
	return nil
}

// isMemoryBudgetExhausted reports whether the bodies of other requests use up the whole memory budget.
func (c *call) isMemoryBudgetExhausted() bool {
	return c.handler.buffered.Beside()-c.reservedBytes > c.handler.opts.MaxBufferedBytes
}

// storeTracksMemoryOfReads reports whether the store itself charges the values that it reads to the gateway's
// memory budget. Only a *kvstore.DB does.
func (c *call) storeTracksMemoryOfReads() bool {
	_, node := bridge.Observed(c.handler.kv).(*kvstore.DB)
	return node
}

// readBody reads the request body. It reserves memory as bytes arrive, instead of trusting Content-Length.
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
	// Ignore the error, because not every ResponseWriter supports deadlines.
	_ = http.NewResponseController(c.w).SetReadDeadline(time.Now().Add(c.handler.opts.Patience))
	from := http.MaxBytesReader(c.w, c.r.Body, c.handler.opts.MaxBodyBytes)
	var b []byte
	for {
		if len(b) == cap(b) {
			more := max(len(b), httpBufferBytes)
			if left := limit - int64(len(b)); left >= 0 && left < int64(more) {
				// The extra byte lets the last read detect EOF.
				more = int(left) + 1
			}
			if err := c.reserveMemory(more); err != nil {
				return nil, err
			}
			// Grow the buffer by hand, because slices.Grow would allocate more than was reserved in the memory
			// budget.
			b = append(make([]byte, 0, len(b)+more), b...)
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
		return fmt.Errorf("%w: a body is limited to %d bytes", kvstore.ErrValueTooLarge, c.handler.opts.MaxBodyBytes)
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return web.NewProblem(http.StatusRequestTimeout, "slow_body",
			fmt.Sprintf("the body did not arrive within %v", c.handler.opts.Patience))
	}
	return invalidf("the body is incomplete: %v", err)
}

// extendWriteDeadline sets the response's write deadline to Options.Patience from now.
func (c *call) extendWriteDeadline() { c.setWriteDeadline(time.Now().Add(c.handler.opts.Patience)) }

func (c *call) setWriteDeadline(t time.Time) {
	// Ignore the error, because not every ResponseWriter supports deadlines.
	_ = http.NewResponseController(c.w).SetWriteDeadline(t)
}

// send writes a complete response.
func (c *call) send(status int, mediaType string, body []byte) error {
	if err := c.chargeReadToMemoryBudget(len(body)); err != nil {
		return err
	}
	if c.sendHeader(status, mediaType, len(body)) {
		_, _ = c.w.Write(body) // fails only if the client has disconnected
	}
	return nil
}

// sendHeader writes the header for a body of n bytes. It reports whether to send the body, which is false for HEAD.
func (c *call) sendHeader(status int, mediaType string, contentLength int) (shouldSendBody bool) {
	if contentLength > httpBufferBytes || c.r.Method == http.MethodHead {
		c.w.Header().Set("Content-Length", strconv.Itoa(contentLength))
		c.extendWriteDeadline()
	}
	web.SetContentType(c.w, mediaType)
	c.w.WriteHeader(status)
	return c.r.Method != http.MethodHead
}

// sendItem responds with an item as JSON. A large item is encoded twice instead of being buffered: once to compute
// Content-Length, and once to send it.
func (c *call) sendItem(status int, it kvstore.Item) error {
	size := totalValueBytes(it)
	line := itemJSONLine(it)
	if size <= httpBufferBytes {
		var b bytes.Buffer
		_ = line.write(&b) // writing to a bytes.Buffer cannot fail
		return c.send(status, web.JSON, b.Bytes())
	}
	if err := c.chargeReadToMemoryBudget(size); err != nil {
		return err
	}
	var n countingWriter
	_ = line.write(&n) // writing to a countingWriter cannot fail
	if c.sendHeader(status, web.JSON, int(n)) {
		_ = line.write(c.w) // fails only if the client has disconnected
	}
	return nil
}

// A countingWriter counts and discards the bytes written to it.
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

// acknowledgeWrite responds with 204 No Content if err is nil, and returns err.
func (c *call) acknowledgeWrite(err error) error {
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// authorize checks that the caller has permission for the key, group or prefix in the URL. authorizeKeys checks the
// keys in the body of a batch.
func (c *call) authorize() error {
	class := c.class
	target := c.key
	switch {
	case strings.HasSuffix(c.route.path, "/"):
		if class == access.Write && (c.isConditional() || c.keepTTL || c.returnCount) {
			// These writes depend on or reveal the current value, so they also need permission to read.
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
		// The keys of a batch are in the request body, and are authorized after it has been read. For now, require
		// only access.Status, which every authenticated caller has.
		class = access.Status
	}
	return c.checkPermission(class, target)
}

// readBodyAndReauthorize reads the body and checks permissions again, because the grants may have changed during
// the upload.
func (c *call) readBodyAndReauthorize() ([]byte, error) {
	body, err := c.readBody()
	if err != nil {
		return nil, err
	}
	return body, c.authorize()
}

// authorizeKeys returns an error if the caller lacks permission for any of the keys.
func (c *call) authorizeKeys(keys ...string) error {
	for _, key := range keys {
		if err := c.checkPermission(c.class, key); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) checkPermission(class access.Class, target string) error {
	if c.caller.May(class, target) {
		// Return early, to avoid building the operation name that only a denial needs.
		return nil
	}
	return c.caller.Check(c.r.Method+" "+c.route.path, class, target)
}
