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

// commandLimits bound one command.
type commandLimits struct {
	args, bytes   int
	errorSuffix   string
	skipOversized bool // a command beyond them fails alone, and does not end the connection
}

var (
	clientLimits  = commandLimits{args: 1 << 17, bytes: 9 << 20, skipOversized: true} // the largest value of any node fits
	preAuthLimits = commandLimits{args: 10, bytes: 4 << 10, errorSuffix: " before AUTH"}
)

// A protocolError ends a connection, since nobody knows where the next command begins.
type protocolError string

func (e protocolError) Error() string { return "ERR Protocol error: " + string(e) }

// errSkipping is a protocolError in a command that was refused already.
const errSkipping protocolError = "in a command that is skipped"

func (l *commandLimits) exceededError() error {
	return protocolError(fmt.Sprintf("a command has at most %d arguments and %d bytes%s", l.args, l.bytes, l.errorSuffix))
}

// An inputBuffer finds the commands in what a client has sent. It checks each length as it arrives, and
// only once, and gives redcon whole commands within the limits.
type inputBuffer struct {
	buf           []byte
	start         int // of the next command in buf
	checked       int // bytes of that command, which need not have arrived yet
	remainingArgs int // arguments behind those
	// skipping says that the command was refused for its size, and is dropped as it arrives. If the
	// connection ended instead, a client would send its pipeline again.
	skipping bool
}

// pending is what has arrived and was not given out.
func (in *inputBuffer) pending() []byte { return in.buf[in.start:] }

// hasPartialCommand reports whether a command has begun to arrive.
func (in *inputBuffer) hasPartialCommand() bool { return len(in.pending()) > 0 || in.skipping }

// nextCapacity is the capacity of buf after prepareForRead. It follows what has arrived, not what was announced.
func (in *inputBuffer) nextCapacity() int {
	rest := len(in.pending())
	if size := max(inputBytes, min(2*rest, clientLimits.bytes+inputBytes)); rest == cap(in.buf) || size < cap(in.buf) {
		return size
	}
	return cap(in.buf)
}

// prepareForRead leaves free capacity in buf. The arguments of earlier commands become invalid.
func (in *inputBuffer) prepareForRead() {
	if size := in.nextCapacity(); size != cap(in.buf) {
		in.buf = append(make([]byte, 0, size), in.pending()...)
	} else if in.start > 0 {
		in.buf = append(in.buf[:0], in.pending()...)
	}
	in.start = 0
}

// nextCommand gives the arguments of the next command, in room if they fit; none if more has to arrive.
func (in *inputBuffer) nextCommand(l *commandLimits, argsBuf [][]byte) (args [][]byte, err error) {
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
			if _, args, _, _, err = redcon.ReadNextCommand(b[:in.checked], argsBuf); err != nil {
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

func (in *inputBuffer) checkArray(l *commandLimits) (whole bool, err error) {
	b := in.pending()
	if in.checked == 0 {
		in.remainingArgs, in.checked, err = parseLengthHeader(b, '*')
		if in.checked == 0 {
			return false, err
		}
		if in.remainingArgs > l.args {
			in.skipping = l.skipOversized
			return false, l.exceededError()
		}
	}
	for ; in.remainingArgs > 0 && in.checked < len(b); in.remainingArgs-- {
		n, size, err := parseLengthHeader(b[in.checked:], '$')
		if size == 0 {
			return false, err
		}
		if n > l.bytes-in.checked-size-len("\r\n") {
			isName := in.checked == 1+bytes.IndexByte(b, '\n') // then this is no Redis client
			in.skipping = l.skipOversized && !isName
			return false, l.exceededError()
		}
		in.checked += size + n + len("\r\n")
	}
	return in.remainingArgs == 0 && in.checked <= len(b), nil
}

// skip drops what has arrived of the command that is being skipped.
func (in *inputBuffer) skip() error {
	for {
		dropped := min(in.checked, len(in.pending()))
		in.start = in.start + dropped
		in.checked = in.checked - dropped
		in.skipping = in.checked > 0 || in.remainingArgs > 0
		if !in.skipping || len(in.pending()) == 0 {
			return nil
		}
		n, size, err := parseLengthHeader(in.pending(), '$')
		if size == 0 {
			return err
		}
		if n > math.MaxInt32-maxHeaderBytes-len("\r\n") { // the sum below has to fit any int
			return errSkipping
		}
		in.checked = size + n + len("\r\n")
		in.remainingArgs = in.remainingArgs - 1
	}
}

// parseLengthHeader reads a line such as "$5\r\n". Its size is 0 if it is wrong or not whole.
func parseLengthHeader(b []byte, typeByte byte) (n, size int, err error) {
	if b[0] != typeByte {
		return 0, 0, protocolError(fmt.Sprintf("expected %q, got %q", typeByte, b[0]))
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

func (in *inputBuffer) checkLine(l *commandLimits) (whole bool, err error) {
	text, _, whole := bytes.Cut(in.pending()[in.checked:], []byte("\n"))
	in.checked += len(text)
	if whole {
		in.checked++
	}
	if maxBytes := min(l.bytes, maxInlineBytes); in.checked > maxBytes {
		return false, protocolError(fmt.Sprintf("an inline command has at most %d bytes%s", maxBytes, l.errorSuffix))
	}
	return whole, nil
}
