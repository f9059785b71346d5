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
	cmd   *command
	args  [][]byte // the name first; they point into the connection's input
	key   string   // the first, if the command has any
	reply []byte
	err   error // takes the place of reply
	room  [5][]byte

	// draft takes the place of the node while the command is part of a step.
	draft  *draft
	nested bool // it is part of a script or transaction, which counts its reply
	script *script.Script

	// parts come before reply, and have partBytes. A large reply in one piece would be copied each
	// time it grows, and leave holes of all sizes in the heap.
	parts     [][]byte
	partBytes int

	ctx   context.Context // from begin to end
	claim *bridge.Claim   // for the values that it has read, or nil
	// kept bytes are counted for the reply, and wanted ones found no room.
	kept, wanted int
	looked       time.Time // when the client was last known to be there
	marked       bool      // the first byte of the reply was sent ahead
}

var requests = sync.Pool{New: func() any { return new(request) }}

func newRequest(c *conn) *request {
	r := requests.Get().(*request)
	r.conn = c
	return r
}

func (r *request) free() {
	*r = (request{reply: r.reply[:0]})
	if cap(r.reply) > flushBytes {
		r.reply = nil
	}
	requests.Put(r)
}

// part makes a request for one key of a command that writes several.
func (r *request) part(key string) *request { return &request{conn: r.conn, cmd: r.cmd, key: key} }

// word gives an argument that is a name, in upper case.
func (r *request) word(i int) string {
	return strings.ToUpper(string(r.args[i][:min(len(r.args[i]), maxWordBytes)]))
}

// texts copies the arguments from i on.
func (r *request) texts(i int) []string {
	all := make([]string, len(r.args)-i)
	for j := range all {
		all[j] = string(r.args[i+j])
	}
	return all
}

// parseInt reads a number as Redis does, which knows one way to write each.
func parseInt(b []byte) (int64, error) {
	var room [20]byte
	if len(b) <= len(room) {
		if n, err := strconv.ParseInt(string(b), 10, 64); err == nil && bytes.Equal(b, strconv.AppendInt(room[:0], n, 10)) {
			return n, nil
		}
	}
	return 0, errNotInteger
}

// Parts of replies, beside what redcon.AppendAny takes. RESP2 has arrays for the first two.
type (
	pairs    []any // names and values in turn
	elements []string
	page     string // text to be shown as it is
	status   = redcon.SimpleString
)

const ok status = "OK"

// answer appends v to the reply, in the protocol of the connection. It returns nil.
func (r *request) answer(v any) error {
	switch v := v.(type) {
	case nil:
		r.bulk(nil)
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
		r.grow(len(v))
		r.reply = redcon.AppendBulkString(r.reply, v)
	case []string:
		r.reply = redcon.AppendArray(r.reply, len(v))
		for _, s := range v {
			r.answer(s)
		}
	case []any:
		answerAll(r, '*', len(v), v)
	case pairs:
		answerAll(r, '%', len(v)/2, v)
	case elements:
		answerAll(r, '~', len(v), v)
	case page:
		if !r.resp3 {
			return r.answer(string(v))
		}
		r.reply = fmt.Appendf(r.reply, "=%d\r\ntxt:%s\r\n", len("txt:")+len(v), v)
	default:
		r.reply = redcon.AppendAny(r.reply, v)
	}
	return nil
}

func answerAll[T any](r *request, mark byte, n int, all []T) {
	if r.resp3 {
		r.reply = fmt.Appendf(r.reply, "%c%d\r\n", mark, n)
	} else {
		r.reply = redcon.AppendArray(r.reply, len(all))
	}
	for _, v := range all {
		r.answer(v)
	}
}

// replyBytes is the size of the reply so far.
func (r *request) replyBytes() int { return r.partBytes + len(r.reply) }

// grow makes room in reply for a string of n bytes, in a new part if that would be too large.
func (r *request) grow(n int) {
	if len(r.reply) > 0 && len(r.reply)+n > writeBytes {
		r.parts, r.partBytes, r.reply = append(r.parts, r.reply), r.replyBytes(), nil
	}
	r.reply = slices.Grow(r.reply, n+maxHeaderBytes)
}

// setMark is the first byte of elements.
func (r *request) setMark() byte {
	if r.resp3 {
		return '~'
	}
	return '*'
}

// bulk appends a value, or the null for nil.
func (r *request) bulk(b []byte) {
	switch {
	case b != nil:
		r.grow(len(b))
		r.reply = redcon.AppendBulk(r.reply, b)
	case r.resp3:
		r.reply = append(r.reply, "_\r\n"...)
	default:
		r.reply = redcon.AppendNull(r.reply)
	}
}

// lookEvery is how often a long command looks whether its client is still there.
const lookEvery = 50 * time.Millisecond

// errGone ends a command that nobody waits for.
var errGone = errors.New("the client has gone")

// checkClient is called between the steps of a command that runs alone and may take long. mark is
// the first byte of its reply.
//
// The end of the input does not tell whether a client has gone, or has only closed its sending
// half and waits. So that byte is sent ahead: a closed socket answers it with a reset.
func (r *request) checkClient(mark byte) error {
	if time.Since(r.looked) < lookEvery {
		return r.conn.server.ctx.Err()
	}
	r.looked = time.Now()
	if r.marked {
		_, err := r.socket.Write(nil)
		r.ended = r.ended || err != nil
	} else if err := r.peek(time.Millisecond); err != nil && !os.IsTimeout(err) {
		r.out = append(r.out, mark)
		r.marked = true
		r.flush()
	}
	if r.ended {
		return errGone
	}
	return r.conn.server.ctx.Err()
}
