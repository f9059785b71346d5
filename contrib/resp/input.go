package resp

import (
	"bytes"
	"fmt"
	"math"
)

const (
	// inputBytes is the default size of a connection's input buffer.
	inputBytes = 16 << 10
	// maxHeaderBytes is the maximum size of a length header, such as "$5\r\n".
	maxHeaderBytes = 24
	// maxInlineBytes is the maximum size of an inline (plain text) command.
	maxInlineBytes = 64 << 10
)

// commandLimits restricts the size of a single command.
type commandLimits struct {
	args, bytes int
	errorSuffix string
	// skipOversized makes an oversized command fail without closing the connection.
	skipOversized bool
}

var (
	// clientLimits applies to authenticated clients. It admits the largest value that any node can store.
	clientLimits  = commandLimits{args: 1 << 17, bytes: 9 << 20, skipOversized: true}
	preAuthLimits = commandLimits{args: 10, bytes: 4 << 10, errorSuffix: " before AUTH"}
)

// A protocolError closes the connection, because the start of the next command is unknown.
type protocolError string

func (e protocolError) Error() string { return "ERR Protocol error: " + string(e) }

// errSkipping reports malformed input inside a command that was already rejected as too large.
const errSkipping protocolError = "in a command that is skipped"

func (l *commandLimits) exceededError() error {
	return protocolError(fmt.Sprintf("a command can have at most %d arguments and %d bytes%s", l.args, l.bytes, l.errorSuffix))
}

// An inputBuffer splits a client's input into commands. It validates each length header as it arrives, and splits
// only complete commands within the limits.
type inputBuffer struct {
	buf []byte
	// start is the offset of the next command in buf.
	start int
	// checked is the offset, within the next command, at which validation resumes. It lies beyond the received
	// input while an argument is still arriving.
	checked int
	// remainingArgs counts the arguments of the next command that have not been validated yet.
	remainingArgs int
	// skipping is set while an oversized command is discarded as it arrives. Closing the connection instead would
	// make the client resend its pipeline.
	skipping bool
}

// pending returns the input that has arrived but has not been consumed.
func (in *inputBuffer) pending() []byte { return in.buf[in.start:] }

// hasPartialCommand reports whether part of another command has arrived.
func (in *inputBuffer) hasPartialCommand() bool { return len(in.pending()) > 0 || in.skipping }

// nextCapacity returns the capacity that buf will have after prepareForRead. It depends on the bytes received, not
// on the lengths that the client announced.
func (in *inputBuffer) nextCapacity() int {
	rest := len(in.pending())
	if size := max(inputBytes, min(2*rest, clientLimits.bytes+inputBytes)); rest == cap(in.buf) || size < cap(in.buf) {
		return size
	}
	return cap(in.buf)
}

// prepareForRead ensures that buf has spare capacity. It invalidates the arguments of earlier commands.
func (in *inputBuffer) prepareForRead() {
	if size := in.nextCapacity(); size != cap(in.buf) {
		in.buf = append(make([]byte, 0, size), in.pending()...)
	} else if in.start > 0 {
		in.buf = append(in.buf[:0], in.pending()...)
	}
	in.start = 0
}

// nextCommand returns the arguments of the next command, using argsBuf if they fit. It returns no arguments if more
// input is needed.
func (in *inputBuffer) nextCommand(l *commandLimits, argsBuf [][]byte) (args [][]byte, err error) {
	if in.skipping && in.skipOversizedCommand() != nil {
		return nil, errSkipping
	}
	for whole := !in.skipping; whole && err == nil && len(args) == 0 && len(in.pending()) > 0; {
		if b := in.pending(); b[0] != '*' {
			whole, err = in.scanInlineCommand(l)
			if whole {
				args, err = splitInline(b[:in.checked])
			}
		} else if whole, err = in.scanArrayCommand(l); whole {
			args, err = splitArray(b[:in.checked], argsBuf[:0])
		}
		if whole {
			in.start += in.checked
			in.checked = 0
		}
	}
	return args, err
}

func (in *inputBuffer) scanArrayCommand(l *commandLimits) (whole bool, err error) {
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
			// If even the command name is oversized, the peer is not a Redis client.
			isName := in.checked == 1+bytes.IndexByte(b, '\n')
			in.skipping = l.skipOversized && !isName
			return false, l.exceededError()
		}
		in.checked += size + n + len("\r\n")
	}
	return in.remainingArgs == 0 && in.checked <= len(b), nil
}

// splitArray appends the arguments of a command to args. scanArrayCommand must have validated the command's headers.
func splitArray(command []byte, args [][]byte) ([][]byte, error) {
	_, size, _ := parseLengthHeader(command, '*')
	for rest := command[size:]; len(rest) > 0; {
		n, start, _ := parseLengthHeader(rest, '$')
		end := start + n
		if !startsWithCRLF(rest[end:]) {
			return nil, protocolError("an argument is longer than announced")
		}
		args = append(args, rest[start:end])
		rest = rest[end+len("\r\n"):]
	}
	return args, nil
}

// skipOversizedCommand discards the buffered part of an oversized command.
func (in *inputBuffer) skipOversizedCommand() error {
	for {
		dropped := min(in.checked, len(in.pending()))
		in.start += dropped
		in.checked -= dropped
		in.skipping = in.checked > 0 || in.remainingArgs > 0
		if !in.skipping || len(in.pending()) == 0 {
			return nil
		}
		n, size, err := parseLengthHeader(in.pending(), '$')
		if size == 0 {
			return err
		}
		if n > math.MaxInt32-maxHeaderBytes-len("\r\n") {
			// The sum below would overflow a 32-bit int.
			return errSkipping
		}
		in.checked = size + n + len("\r\n")
		in.remainingArgs--
	}
}

// parseLengthHeader parses a line such as "$5\r\n". It returns size 0 if the line is invalid or incomplete.
func parseLengthHeader(b []byte, typeByte byte) (n, size int, err error) {
	if b[0] != typeByte {
		return 0, 0, protocolError(fmt.Sprintf("expected %q, got %q", typeByte, b[0]))
	}
	b = b[:min(len(b), maxHeaderBytes)]
	n, digits := parseLeadingDigits(b[1:])
	if digits > 0 && startsWithCRLF(b[1+digits:]) {
		return n, 1 + digits + len("\r\n"), nil
	}
	if len(b) < maxHeaderBytes && bytes.IndexByte(b, '\n') < 0 {
		return 0, 0, nil
	}
	return 0, 0, protocolError("invalid length")
}

// parseLeadingDigits returns the decimal number at the start of b and its number of digits. It reports no digits if the
// number exceeds math.MaxInt32.
func parseLeadingDigits(b []byte) (n, digits int) {
	var sum int64
	for digits < len(b) && '0' <= b[digits] && b[digits] <= '9' {
		sum = 10*sum + int64(b[digits]-'0')
		if sum > math.MaxInt32 {
			return 0, 0
		}
		digits++
	}
	return int(sum), digits
}

func startsWithCRLF(b []byte) bool { return len(b) >= 2 && b[0] == '\r' && b[1] == '\n' }

func (in *inputBuffer) scanInlineCommand(l *commandLimits) (whole bool, err error) {
	text, _, whole := bytes.Cut(in.pending()[in.checked:], []byte("\n"))
	in.checked += len(text)
	if whole {
		in.checked++
	}
	if maxBytes := min(l.bytes, maxInlineBytes); in.checked > maxBytes {
		return false, protocolError(fmt.Sprintf("an inline command can have at most %d bytes%s", maxBytes, l.errorSuffix))
	}
	return whole, nil
}
