package records

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
)

var (
	// rdbHeader matches the start of a Redis snapshot, but not of a CSV file with a key such as REDIS2024.
	rdbHeader = regexp.MustCompile(`^(REDIS\d{4}|VALKEY\d{3})([^\t -~]|$)`)
	// redisCommand matches the start of a command in the Redis protocol, as in an append-only file.
	redisCommand = regexp.MustCompile(`^\*\d+\r\n\$\d+\r\n`)
)

// A decodedInput is a file's content converted to UTF-8. Invalid characters in the file remain detectable after the
// conversion.
type decodedInput struct {
	in *bufio.Reader
	// charset is the file's character set, or "" for UTF-8.
	charset string
	// usesReplacementChar is set if the decoder turns invalid bytes into U+FFFD.
	usesReplacementChar bool
}

// decodeInput decompresses the file if necessary and converts it to UTF-8.
func decodeInput(file io.Reader, o *Options) (decodedInput, error) {
	in := newBufferedReader(file)
	if startsWith(in, "\x1f\x8b") {
		unzipped, err := gzip.NewReader(in)
		if err != nil {
			return decodedInput{}, err
		}
		in = newBufferedReader(unzipped)
	}
	charset := ""
	if o.Charset != nil {
		charset, _ = htmlindex.Name(o.Charset)
	}
	// Ignore a read error here, because a later read returns it again.
	sample, _ := in.Peek(sampleBytes)
	switch {
	case rdbHeader.Match(sample):
		return decodedInput{}, errors.New("this is an RDB file of Redis, which kvctl cannot read; " +
			"start redis-server in a directory that contains it as dump.rdb, and run 'kvctl import redis://127.0.0.1:6379'")
	case redisCommand.Match(sample):
		return decodedInput{}, errors.New("this file contains Redis commands; " +
			"load it into a Redis server with redis-cli, and run 'kvctl import redis://HOST:PORT'")
	case startsWith(in, "PK\x03\x04"), startsWith(in, "\xd0\xcf\x11\xe0"):
		return decodedInput{}, errors.New("this is a workbook or an archive; save the sheet as CSV")
	case startsWith(in, "\x28\xb5\x2f\xfd"), startsWith(in, "\xfd7zXZ"), startsWith(in, "BZh91AY&SY"):
		return decodedInput{}, errors.New("this is compressed, and not by gzip; unpack it first")
	case startsWith(in, "\x00\x00"), len(sample) >= 8 && string(sample[2:4])+string(sample[6:8]) == "\x00\x00\x00\x00":
		return decodedInput{}, errors.New("this is UTF-32, or not text; save it as UTF-8")
	case startsWith(in, bom):
		charset = "utf-8"
	case startsWith(in, "\xff\xfe"):
		charset = "utf-16le"
	case startsWith(in, "\xfe\xff"):
		charset = "utf-16be"
	case o.Charset == nil:
		charset = guessCharset(sample, o.Delimiter)
		if charset != "utf-8" {
			o.Note(fmt.Sprintf("the file has no byte order mark and is read as %s; if it is not, give --charset", charset))
		}
	}
	switch charset {
	case "utf-8":
		return decodedInput{in: in}, nil
	case "utf-16le":
		return decodedInput{in: newBufferedReader(&utf16Reader{in: in, order: binary.LittleEndian}), charset: charset}, nil
	case "utf-16be":
		return decodedInput{in: newBufferedReader(&utf16Reader{in: in, order: binary.BigEndian}), charset: charset}, nil
	}
	return decodedInput{in: newBufferedReader(o.Charset.NewDecoder().Reader(in)), charset: charset, usesReplacementChar: true}, nil
}

// guessCharset distinguishes UTF-16 from UTF-8. Whatever its language, a file contains ASCII delimiters and line
// endings. Each of these is followed by a zero byte in little-endian UTF-16, and preceded by one in big-endian
// UTF-16.
func guessCharset(sample []byte, delimiter byte) string {
	marks := delimiters + "\r\n:" + strings.Trim(string(delimiter), "\x00")
	charset := "utf-16le"
	order := binary.ByteOrder(binary.LittleEndian)
	if countUTF16Chars(sample, binary.BigEndian, marks) > countUTF16Chars(sample, order, marks) {
		charset = "utf-16be"
		order = binary.BigEndian
	}
	// A UTF-8 file may have a zero byte next to a delimiter by chance, but its newlines are still single bytes.
	narrow := utf8.Valid(sample) && bytes.Contains(sample, []byte("\n")) && countUTF16Chars(sample, order, "\n") == 0
	if narrow || countUTF16Chars(sample, order, marks) == 0 {
		return "utf-8"
	}
	return charset
}

// countUTF16Chars counts how often the given ASCII characters occur in sample when it is read as UTF-16.
func countUTF16Chars(sample []byte, order binary.ByteOrder, chars string) (n int) {
	for ; len(sample) >= 2; sample = sample[2:] {
		if strings.ContainsRune(chars, rune(order.Uint16(sample))) {
			n++
		}
	}
	return n
}

// invalidUTF8Byte never occurs in valid UTF-8.
const invalidUTF8Byte = 0xff

// A utf16Reader converts UTF-16 to UTF-8, and emits invalidUTF8Byte for an incomplete character. The x/text decoder
// would emit U+FFFD, which a file may also legitimately contain.
type utf16Reader struct {
	in      *bufio.Reader
	order   binary.ByteOrder
	decoded bytes.Buffer
}

func (u *utf16Reader) Read(p []byte) (int, error) {
	for u.decoded.Len() < len(p) {
		next, err := u.in.Peek(4)
		if err != nil && (err != io.EOF || len(next) == 0) {
			if u.decoded.Len() > 0 {
				break
			}
			return 0, err
		}
		u.in.Discard(u.decodeRune(next))
	}
	return u.decoded.Read(p)
}

// decodeRune appends the first character in b to u.decoded and returns the number of bytes consumed.
func (u *utf16Reader) decodeRune(b []byte) int {
	if len(b) < 2 {
		u.decoded.WriteByte(invalidUTF8Byte)
		return 1
	}
	first := rune(u.order.Uint16(b))
	if !utf16.IsSurrogate(first) {
		u.decoded.WriteRune(first)
		return 2
	}
	if len(b) == 4 {
		if r := utf16.DecodeRune(first, rune(u.order.Uint16(b[2:]))); r != utf8.RuneError {
			u.decoded.WriteRune(r)
			return 4
		}
	}
	u.decoded.WriteByte(invalidUTF8Byte)
	return 2
}
