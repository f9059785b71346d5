package resp

import (
	"bytes"
	"fmt"
	"math"
	"strconv"

	"github.com/tidwall/redcon"
)

const (
	// inputBytes is the usual size of a connection's buffer.
	inputBytes = 16 << 10
	// maxHeaderBytes bounds a line that gives a length.
	maxHeaderBytes = 24
	// maxInlineBytes bounds a command that is a line of text.
	maxInlineBytes = 64 << 10
)

// limits bound one command.
type limits struct {
	args, bytes int
	when        string
	skips       bool // a command beyond them fails alone, and does not end the connection
}

var (
	clientLimits   = limits{args: 1 << 17, bytes: 9 << 20, skips: true} // the largest value of any node fits
	strangerLimits = limits{args: 10, bytes: 4 << 10, when: " before AUTH"}
)

// A protocolError ends a connection, since nobody knows where the next command begins.
type protocolError string

func (e protocolError) Error() string { return "ERR Protocol error: " + string(e) }

// errSkipping is a protocolError in a command that was refused already.
const errSkipping protocolError = "in a command that is skipped"

func (l *limits) exceeded() error {
	return protocolError(fmt.Sprintf("a command has at most %d arguments and %d bytes%s", l.args, l.bytes, l.when))
}

// An input finds the commands in what a client has sent. It checks each length as it arrives, and
// only once, and gives redcon whole commands within the limits.
type input struct {
	buf     []byte
	start   int // of the next command in buf
	checked int // bytes of that command, which need not have arrived yet
	missing int // arguments behind those
	// skipping says that the command was refused for its size, and is dropped as it arrives. If the
	// connection ended instead, a client would send its pipeline again.
	skipping bool
}

// pending is what has arrived and was not given out.
func (in *input) pending() []byte { return in.buf[in.start:] }

// unfinished reports whether a command has begun to arrive.
func (in *input) unfinished() bool { return len(in.pending()) > 0 || in.skipping }

// nextSize is the capacity of buf after makeRoom. It follows what has arrived, not what was announced.
func (in *input) nextSize() int {
	rest := len(in.pending())
	if size := max(inputBytes, min(2*rest, clientLimits.bytes+inputBytes)); rest == cap(in.buf) || size < cap(in.buf) {
		return size
	}
	return cap(in.buf)
}

// makeRoom leaves free capacity in buf. The arguments of earlier commands become invalid.
func (in *input) makeRoom() {
	if size := in.nextSize(); size != cap(in.buf) {
		in.buf = append(make([]byte, 0, size), in.pending()...)
	} else if in.start > 0 {
		in.buf = append(in.buf[:0], in.pending()...)
	}
	in.start = 0
}

// next gives the arguments of the next command, in room if they fit; none if more has to arrive.
func (in *input) next(l *limits, room [][]byte) (args [][]byte, err error) {
	if in.skipping && in.skip() != nil {
		return nil, errSkipping
	}
	for whole := !in.skipping; whole && err == nil && len(args) == 0 && len(in.pending()) > 0; {
		if b := in.pending(); b[0] != '*' {
			whole, err = in.checkLine(l)
			if whole {
				args, err = splitInline(b[:in.checked])
			}
		} else if whole, err = in.checkArray(l); whole {
			if _, args, _, _, err = redcon.ReadNextCommand(b[:in.checked], room); err != nil {
				err = protocolError("an argument is longer than announced")
			}
		}
		if whole {
			in.start = in.start + in.checked
			in.checked = 0
		}
	}
	return args, err
}

func (in *input) checkArray(l *limits) (whole bool, err error) {
	b := in.pending()
	if in.checked == 0 {
		in.missing, in.checked, err = header(b, '*')
		if in.checked == 0 {
			return false, err
		}
		if in.missing > l.args {
			in.skipping = l.skips
			return false, l.exceeded()
		}
	}
	for ; in.missing > 0 && in.checked < len(b); in.missing-- {
		n, size, err := header(b[in.checked:], '$')
		if size == 0 {
			return false, err
		}
		if n > l.bytes-in.checked-size-len("\r\n") {
			isName := in.checked == 1+bytes.IndexByte(b, '\n') // then this is no Redis client
			in.skipping = l.skips && !isName
			return false, l.exceeded()
		}
		in.checked += size + n + len("\r\n")
	}
	return in.missing == 0 && in.checked <= len(b), nil
}

// skip drops what has arrived of the command that is being skipped.
func (in *input) skip() error {
	for {
		dropped := min(in.checked, len(in.pending()))
		in.start = in.start + dropped
		in.checked = in.checked - dropped
		in.skipping = in.checked > 0 || in.missing > 0
		if !in.skipping || len(in.pending()) == 0 {
			return nil
		}
		n, size, err := header(in.pending(), '$')
		if size == 0 {
			return err
		}
		if n > math.MaxInt32-maxHeaderBytes-len("\r\n") { // the sum below has to fit any int
			return errSkipping
		}
		in.checked = size + n + len("\r\n")
		in.missing = in.missing - 1
	}
}

// header reads a line such as "$5\r\n". Its size is 0 if it is wrong or not whole.
func header(b []byte, mark byte) (n, size int, err error) {
	if b[0] != mark {
		return 0, 0, protocolError(fmt.Sprintf("expected %q, got %q", mark, b[0]))
	}
	size = 1 + bytes.IndexByte(b[:min(len(b), maxHeaderBytes)], '\n')
	if size == 0 && len(b) < maxHeaderBytes {
		return 0, 0, nil
	}
	if size > 0 && b[size-2] == '\r' {
		if n, err := strconv.ParseUint(string(b[1:size-2]), 10, 31); err == nil {
			return int(n), size, nil
		}
	}
	return 0, 0, protocolError("invalid length")
}

func (in *input) checkLine(l *limits) (whole bool, err error) {
	text, _, whole := bytes.Cut(in.pending()[in.checked:], []byte("\n"))
	in.checked += len(text)
	if whole {
		in.checked++
	}
	if most := min(l.bytes, maxInlineBytes); in.checked > most {
		return false, protocolError(fmt.Sprintf("an inline command has at most %d bytes%s", most, l.when))
	}
	return whole, nil
}
