package resp

import (
	"bytes"
	"encoding/hex"
	"regexp"
	"strings"
)

const (
	// separators end a word of an inline command. Any of blanks may stand between two words.
	separators = " \t\r\n"
	blanks     = separators + "\v\f"

	errUnbalanced protocolError = "unbalanced quotes in request"
)

// httpLine finds a request whose body a web page could have filled with commands.
var httpLine = regexp.MustCompile(`^(?i:POST |Host:|\S+ [/*]\S* HTTP/\d)`)

// splitInline splits a command that is a line of text, as Redis does. The words take the place of
// the line, since none is longer than the way it is written.
func splitInline(line []byte) (args [][]byte, err error) {
	if httpLine.Match(line) {
		return nil, protocolError("this port speaks the Redis protocol, not HTTP")
	}
	for rest := bytes.TrimLeft(line, blanks); len(rest) > 0; rest = bytes.TrimLeft(rest, blanks) {
		n := bytes.IndexAny(rest, separators+`"'`) // the line ends with a separator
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

// appendQuoted appends what stands in the quotes with which text begins. They end the word.
func appendQuoted(word, text []byte) (_, rest []byte, err error) {
	quote := text[0]
	rest = text[1:]
	for len(rest) > 1 { // the last byte is the line's end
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

// unescape gives the first byte that text stands for, and how many it takes of the two or more
// that text has. Between single quotes only the quote has an escape.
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
