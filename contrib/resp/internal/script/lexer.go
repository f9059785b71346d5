package script

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// These are the token kinds other than keywords and punctuation, which use their own text as their kind.
const (
	nameToken   = "<name>"
	numberToken = "<number>"
	stringToken = "<string>"
	endToken    = "<eof>"
)

var keywords = strings.Fields("and break do else elseif end false for function if in local nil not or repeat return then true until while")

type token struct {
	kind string
	// text is the token's text. For a string literal, the quotes are removed and escapes are decoded.
	text string
	// line is the source line on which the token ends.
	line int
}

// A syntaxError is the panic value with which the lexer and the compiler reject a script.
type syntaxError string

type lexer struct {
	rest string
	line int
}

func (l *lexer) raiseSyntaxError(reason, near string) {
	panic(syntaxError(fmt.Sprintf("%s:%d: %s near '%.64s'", chunkName, l.line, reason, near)))
}

func isDigit(c byte) bool    { return c-'0' <= 9 }
func isLetter(c byte) bool   { return c|0x20-'a' < 26 || c == '_' }
func isSpace(c byte) bool    { return c == ' ' || c-'\t' <= '\r'-'\t' }
func isNameByte(c byte) bool { return isLetter(c) || isDigit(c) }

// skipWhile returns the index of the first byte at or after i that does not match, or len(s).
func skipWhile(s string, i int, matches func(byte) bool) int {
	for i < len(s) && matches(s[i]) {
		i++
	}
	return i
}

// byteAt returns s[i], or 0 if i is past the end of s.
func byteAt(s string, i int) byte {
	if i < len(s) {
		return s[i]
	}
	return 0
}

func (l *lexer) take(n int) (taken string) {
	taken = l.rest[:n]
	l.rest = l.rest[n:]
	return taken
}

// takeByte consumes and returns the next byte. It returns each line ending (\n, \r, \r\n or \n\r) as a single \n.
func (l *lexer) takeByte() byte {
	c := l.take(1)[0]
	if c != '\n' && c != '\r' {
		return c
	}
	if byteAt(l.rest, 0) == '\n'+'\r'-c {
		l.take(1)
	}
	l.line++
	return '\n'
}

func (l *lexer) nextToken() token {
	l.skipSpaceAndComments()
	kind, text := l.scanToken()
	return token{kind, text, l.line}
}

func (l *lexer) skipSpaceAndComments() {
	for isSpace(byteAt(l.rest, 0)) || strings.HasPrefix(l.rest, "--") {
		if l.takeByte() != '-' {
			continue
		}
		l.take(1)
		if l.atLongString() {
			l.scanLongString()
		} else {
			l.take(skipWhile(l.rest, 0, func(c byte) bool { return c != '\n' && c != '\r' }))
		}
	}
}

func (l *lexer) scanToken() (kind, text string) {
	switch c := byteAt(l.rest, 0); {
	case l.rest == "":
		return endToken, endToken
	case isLetter(c):
		text = l.take(skipWhile(l.rest, 0, isNameByte))
		if slices.Contains(keywords, text) {
			return text, text
		}
		return nameToken, text
	case isDigit(c), c == '.' && isDigit(byteAt(l.rest, 1)):
		n := skipWhile(l.rest, 0, func(c byte) bool { return isDigit(c) || c == '.' })
		if byteAt(l.rest, n)|0x20 == 'e' && strings.IndexByte("+-", byteAt(l.rest, n+1)) >= 0 {
			n += 2
		}
		return numberToken, l.take(skipWhile(l.rest, n, isNameByte))
	case c == '"', c == '\'':
		return stringToken, l.scanShortString()
	case l.atLongString():
		return stringToken, l.scanLongString()
	}
	for _, sign := range []string{"...", "..", "==", "~=", "<=", ">="} {
		if strings.HasPrefix(l.rest, sign) {
			return sign, l.take(len(sign))
		}
	}
	text = l.take(1)
	return text, text
}

func (l *lexer) scanShortString() string {
	var b []byte
	for quote := l.takeByte(); l.rest != "" && l.rest[0] != '\n' && l.rest[0] != '\r'; {
		c := l.takeByte()
		if c == quote {
			return string(b)
		}
		if c == '\\' && l.rest != "" {
			c = l.scanEscape()
		}
		b = append(b, c)
	}
	l.raiseSyntaxError("unfinished string", string(b))
	return ""
}

func (l *lexer) scanEscape() byte {
	if n := min(skipWhile(l.rest, 0, isDigit), 3); n > 0 {
		digits := l.take(n)
		code, err := strconv.ParseUint(digits, 10, 8)
		if err != nil {
			l.raiseSyntaxError("escape sequence too large", digits)
		}
		return byte(code)
	}
	c := l.takeByte()
	if i := strings.IndexByte("abfnrtv", c); i >= 0 {
		return "\a\b\f\n\r\t\v"[i]
	}
	return c
}

func (l *lexer) atLongString() bool {
	return byteAt(l.rest, 0) == '[' && strings.HasPrefix(strings.TrimLeft(l.rest[1:], "="), "[")
}

func (l *lexer) scanLongString() string {
	closing := strings.ReplaceAll(l.take(strings.IndexByte(l.rest[1:], '[')+2), "[", "]")
	var b []byte
	for !strings.HasPrefix(l.rest, closing) {
		if l.rest == "" {
			l.raiseSyntaxError("unfinished long string or comment", endToken)
		}
		b = append(b, l.takeByte())
	}
	l.take(len(closing))
	return strings.TrimPrefix(string(b), "\n")
}
