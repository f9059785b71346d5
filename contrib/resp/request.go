package resp

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/tidwall/redcon"
)

const (
	// maxReplyBytes bounds the reply to one command for many keys.
	maxReplyBytes = 32 << 20
	// entryBytes is counted towards that for each key or element, beside its length.
	entryBytes = 32
	// maxWordBytes is more than any name of a command or an option has.
	maxWordBytes = 64
)

// A request is one command of a client and its reply.
type request struct {
	*conn
	cmd   *command
	args  [][]byte // the name first; they point into the connection's input
	key   string   // the first, if the command has any
	reply []byte
	err   error // takes the place of reply
	room  [5][]byte
}

var requests = sync.Pool{New: func() any { return new(request) }}

func newRequest(c *conn) *request {
	r := requests.Get().(*request)
	r.conn = c
	return r
}

func (r *request) free() {
	if *r = (request{reply: r.reply[:0]}); cap(r.reply) > flushBytes {
		r.reply = nil
	}
	requests.Put(r)
}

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

// bulk appends a value, or the null for nil.
func (r *request) bulk(b []byte) {
	switch {
	case b != nil:
		r.reply = redcon.AppendBulk(r.reply, b)
	case r.resp3:
		r.reply = append(r.reply, "_\r\n"...)
	default:
		r.reply = redcon.AppendNull(r.reply)
	}
}

// checkSize fails if what was gathered for the reply is too large. It is for commands that run alone.
func (r *request) checkSize(bytes int) error {
	if bytes > maxReplyBytes || !r.hold(bytes) {
		return errorf("the reply would be larger than %d bytes; ask for fewer keys at a time, or use SCAN", maxReplyBytes)
	}
	return nil
}
