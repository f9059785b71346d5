package resp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore/contrib/resp/internal/script"
	"example.com/kvstore/internal/bridge"
)

// maxWordBytes is more than any name of a command or an option has.
const maxWordBytes = 64

// A request is one command of a client and its reply.
type request struct {
	*conn
	cmd     *command
	args    [][]byte // the name first; they point into the connection's input
	key     string   // the first, if the command has any
	reply   []byte
	err     error // takes the place of reply
	argsBuf [5][]byte

	// pending takes the place of the node while the command is part of a step.
	pending *pendingValue
	nested  bool // it is part of a script or transaction, which counts its reply
	script  *script.Script

	// parts come before reply, and have partBytes. A large reply in one piece would be copied each
	// time it grows, and leave holes of all sizes in the heap.
	parts     [][]byte
	partBytes int

	ctx   context.Context // from begin to end
	claim *bridge.Claim   // for the values that it has read, or nil
	// reservedBytes bytes are counted for the reply, and wanted ones found no room.
	reservedBytes, neededBytes int
	clientCheckedAt            time.Time // when the client was last known to be there
	typeByteSent               bool      // the first byte of the reply was sent ahead
}

var requestPool = sync.Pool{New: func() any { return new(request) }}

func newRequest(c *conn) *request {
	r := requestPool.Get().(*request)
	r.conn = c
	return r
}

func (r *request) free() {
	*r = (request{reply: r.reply[:0]})
	if cap(r.reply) > flushBytes {
		r.reply = nil
	}
	requestPool.Put(r)
}

// subrequest makes a request for one key of a command that writes several.
func (r *request) subrequest(key string) *request {
	return &request{conn: r.conn, cmd: r.cmd, key: key}
}

// upperArg gives an argument that is a name, in upper case.
func (r *request) upperArg(i int) string {
	return strings.ToUpper(string(r.args[i][:min(len(r.args[i]), maxWordBytes)]))
}

// stringArgsFrom copies the arguments from i on.
func (r *request) stringArgsFrom(i int) []string {
	all := make([]string, len(r.args)-i)
	for j := range all {
		all[j] = string(r.args[i+j])
	}
	return all
}

// parseInt reads a number as Redis does, which knows one way to write each.
func parseInt(b []byte) (int64, error) {
	var buf [20]byte
	if len(b) <= len(buf) {
		if n, err := strconv.ParseInt(string(b), 10, 64); err == nil && bytes.Equal(b, strconv.AppendInt(buf[:0], n, 10)) {
			return n, nil
		}
	}
	return 0, errNotInteger
}

// Parts of replies, beside what redcon.AppendAny takes. RESP2 has arrays for the first two.
type (
	mapReply      []any // names and values in turn
	setReply      []string
	verbatimReply string // text to be shown as it is
	status        = redcon.SimpleString
)

const statusOK status = "OK"

// answer appends v to the reply, in the protocol of the connection. It returns nil.
func (r *request) answer(v any) error {
	switch v := v.(type) {
	case nil:
		r.appendBulk(nil)
	case bool:
		if v {
			return r.answer(1)
		}
		return r.answer(0)
	case int:
		r.reply = redcon.AppendInt(r.reply, int64(v))
	case int64:
		r.reply = redcon.AppendInt(r.reply, v)
	case string:
		r.growReply(len(v))
		r.reply = redcon.AppendBulkString(r.reply, v)
	case []string:
		r.reply = redcon.AppendArray(r.reply, len(v))
		for _, s := range v {
			r.answer(s)
		}
	case []any:
		answerCollection(r, '*', len(v), v)
	case mapReply:
		answerCollection(r, '%', len(v)/2, v)
	case setReply:
		answerCollection(r, '~', len(v), v)
	case verbatimReply:
		if !r.resp3 {
			return r.answer(string(v))
		}
		r.reply = fmt.Appendf(r.reply, "=%d\r\ntxt:%s\r\n", len("txt:")+len(v), v)
	default:
		r.reply = redcon.AppendAny(r.reply, v)
	}
	return nil
}

func answerCollection[T any](r *request, typeByte byte, n int, all []T) {
	if r.resp3 {
		r.reply = fmt.Appendf(r.reply, "%c%d\r\n", typeByte, n)
	} else {
		r.reply = redcon.AppendArray(r.reply, len(all))
	}
	for _, v := range all {
		r.answer(v)
	}
}

// replyBytes is the size of the reply so far.
func (r *request) replyBytes() int { return r.partBytes + len(r.reply) }

// growReply makes room in reply for a string of n bytes, in a new part if that would be too large.
func (r *request) growReply(n int) {
	if len(r.reply) > 0 && len(r.reply)+n > maxWriteBytes {
		r.parts, r.partBytes, r.reply = append(r.parts, r.reply), r.replyBytes(), nil
	}
	r.reply = slices.Grow(r.reply, n+maxHeaderBytes)
}

// setReplyTypeByte is the first byte of elements.
func (r *request) setReplyTypeByte() byte {
	if r.resp3 {
		return '~'
	}
	return '*'
}

// appendBulk appends a value, or the null for nil.
func (r *request) appendBulk(b []byte) {
	switch {
	case b != nil:
		r.growReply(len(b))
		r.reply = redcon.AppendBulk(r.reply, b)
	case r.resp3:
		r.reply = append(r.reply, "_\r\n"...)
	default:
		r.reply = redcon.AppendNull(r.reply)
	}
}

// clientCheckInterval is how often a long command looks whether its client is still there.
const clientCheckInterval = 50 * time.Millisecond

// errClientGone ends a command that nobody waits for.
var errClientGone = errors.New("the client has gone")

// checkClientConnected is called between the steps of a command that runs alone and may take long. mark is
// the first byte of its reply.
//
// The end of the input does not tell whether a client has gone, or has only closed its sending
// half and waits. So that byte is sent ahead: a closed socket answers it with a reset.
func (r *request) checkClientConnected(typeByte byte) error {
	if time.Since(r.clientCheckedAt) < clientCheckInterval {
		return r.conn.server.ctx.Err()
	}
	r.clientCheckedAt = time.Now()
	if r.typeByteSent {
		_, err := r.socket.Write(nil)
		r.ended = r.ended || err != nil
	} else if err := r.pollInput(time.Millisecond); err != nil && !os.IsTimeout(err) {
		r.out = append(r.out, typeByte)
		r.typeByteSent = true
		r.flush()
	}
	if r.ended {
		return errClientGone
	}
	return r.conn.server.ctx.Err()
}
