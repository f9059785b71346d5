package records

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"
)

// A decodedInput is the text of a file in UTF-8. What is no text in the file is none here either.
type decodedInput struct {
	in      *bufio.Reader
	charset string // of the file; "" for UTF-8
	// usesReplacementChar says that U+FFFD stands for bytes that the character set does not have.
	usesReplacementChar bool
}

// decodeInput undoes compression and turns the text into UTF-8.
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
	sample, _ := in.Peek(sampleBytes) // an error comes again when it is reached
	switch {
	case startsWith(in, "PK\x03\x04"), startsWith(in, "\xd0\xcf\x11\xe0"):
		return decodedInput{}, errors.New("this is a workbook or an archive; save the sheet as CSV")
	case startsWith(in, "\x28\xb5\x2f\xfd"), startsWith(in, "\xfd7zXZ"), startsWith(in, "BZh91AY&SY"):
		return decodedInput{}, errors.New("this is compressed, and not by gzip; unpack it first")
	case startsWith(in, "\x00\x00"), len(sample) >= 8 && string(sample[2:4])+string(sample[6:8]) == "\x00\x00\x00\x00":
		return decodedInput{}, errors.New("this is UTF-32, or no text; save it as UTF-8")
	case startsWith(in, bom):
		charset = "utf-8"
	case startsWith(in, "\xff\xfe"):
		charset = "utf-16le"
	case startsWith(in, "\xfe\xff"):
		charset = "utf-16be"
	case o.Charset == nil:
		charset = guessCharset(sample, o.Delimiter)
		if charset != "utf-8" {
			o.Note(fmt.Sprintf("the file has no byte order mark and is taken for %s; if it is not, give --charset", charset))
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

// guessCharset tells UTF-16 from UTF-8. Whatever its script, a file has delimiters and line ends,
// and in UTF-16 each of these has a zero byte on the same side.
func guessCharset(sample []byte, delimiter byte) string {
	marks := delimiters + "\r\n:" + strings.Trim(string(delimiter), "\x00")
	charset := "utf-16le"
	order := binary.ByteOrder(binary.LittleEndian)
	if countUTF16Chars(sample, binary.BigEndian, marks) > countUTF16Chars(sample, order, marks) {
		charset = "utf-16be"
		order = binary.BigEndian
	}
	// UTF-8 may have a zero byte beside a delimiter by chance. Its lines still end with one byte.
	narrow := utf8.Valid(sample) && bytes.Contains(sample, []byte("\n")) && countUTF16Chars(sample, order, "\n") == 0
	if narrow || countUTF16Chars(sample, order, marks) == 0 {
		return "utf-8"
	}
	return charset
}

// countUTF16Chars counts the given ASCII characters in what may be UTF-16.
func countUTF16Chars(sample []byte, order binary.ByteOrder, chars string) (n int) {
	for ; len(sample) >= 2; sample = sample[2:] {
		if strings.ContainsRune(chars, rune(order.Uint16(sample))) {
			n++
		}
	}
	return n
}

// invalidUTF8Byte is a byte that is in no UTF-8 text.
const invalidUTF8Byte = 0xff

// A utf16Reader gives invalidUTF8Byte for half a character. The decoder of package unicode gives U+FFFD,
// which a file may have in its own right.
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

// decodeRune decodes the first character in b, and gives the number of its bytes.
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
