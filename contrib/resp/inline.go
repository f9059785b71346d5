package resp

import (
	"bytes"
	"encoding/hex"
	"regexp"
	"strings"
)

const (
	// separators are the bytes that end a word of an inline command.
	separators = " \t\r\n"
	// blanks are the bytes that are skipped between words.
	blanks = separators + "\v\f"

	errUnbalanced protocolError = "unbalanced quotes in request"
)

// httpLine matches a line of an HTTP request. HTTP is rejected because a web page could put Redis commands in a
// request body.
var httpLine = regexp.MustCompile(`^(?i:POST |Host:|\S+ [/*]\S* HTTP/\d)`)

// splitInline splits an inline (plain text) command into arguments, as Redis does. It decodes in place, which is
// safe because unquoting never makes a word longer.
func splitInline(line []byte) (args [][]byte, err error) {
	if httpLine.Match(line) {
		return nil, protocolError("this port speaks the Redis protocol, not HTTP")
	}
	for rest := bytes.TrimLeft(line, blanks); len(rest) > 0; rest = bytes.TrimLeft(rest, blanks) {
		// The search always succeeds, because the line ends with a separator.
		n := bytes.IndexAny(rest, separators+`"'`)
		word := rest[:n]
		rest = rest[n:]
		if rest[0] == '"' || rest[0] == '\'' {
			word, rest, err = appendQuoted(word, rest)
		}
		if err != nil {
			return nil, err
		}
		args = append(args, word)
	}
	return args, nil
}

// appendQuoted decodes the quoted string at the start of text and appends it to word. White space must follow the
// closing quote.
func appendQuoted(word, text []byte) (_, rest []byte, err error) {
	quote := text[0]
	rest = text[1:]
	for len(rest) > 1 { // The last byte is the line terminator.
		if rest[0] != quote {
			b, size := unescape(rest, quote)
			word = append(word, b)
			rest = rest[size:]
		} else if strings.IndexByte(blanks, rest[1]) >= 0 {
			return word, rest[1:], nil
		} else {
			break
		}
	}
	return nil, nil, errUnbalanced
}

// unescape decodes the first byte or escape sequence of text, and returns the byte and its encoded size. text must
// have at least two bytes. Inside single quotes, only the quote can be escaped.
func unescape(text []byte, quote byte) (b byte, size int) {
	if text[0] != '\\' || (quote == '\'' && text[1] != quote) {
		return text[0], 1
	}
	if text[1] == 'x' && len(text) >= 4 {
		if decoded, err := hex.DecodeString(string(text[2:4])); err == nil {
			return decoded[0], 4
		}
	}
	if i := strings.IndexByte("nrtba", text[1]); i >= 0 {
		return "\n\r\t\b\a"[i], 2
	}
	return text[1], 2
}
