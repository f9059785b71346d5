package resp

import (
	"fmt"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// parse gives the commands in data, which arrives in pieces, and the error that ends them.
func parse(data string, piece int) (all []string) {
	var in inputBuffer
	for {
		switch args, err := in.nextCommand(&preAuthLimits, nil); {
		case err != nil:
			return append(all, err.Error())
		case len(args) > 0:
			all = append(all, fmt.Sprintf("%q", args))
		case data == "":
			return all
		default:
			in.prepareForRead()
			n := min(piece, len(data), cap(in.buf)-len(in.buf))
			in.buf, data = append(in.buf, data[:n]...), data[n:]
		}
	}
}

var inputs = map[string]string{
	"*0\r\n\r\n*2\r\n$1\r\na\r\n$0\r\n\r\nb  c\n": `["a" ""] ["b" "c"]`,
	"SET 'a b' \"\\n\" ''\r\n":                    `["SET" "a b" "\n" ""]`,
	"SET a \"\\x41\"\n":                           `["SET" "a" "A"]`,
	" SET\t\ta  \"b c\" \t\r\n":                   `["SET" "a" "b c"]`,
	"SET a \"b\"c\n":                              "balanced",
	"SET a 'b\n":                                  "balanced",
	"*11\r\n":                                     "at most 10 arguments",
	"*1\r\n$2147483647\r\n":                       "4096 bytes",
	"*1\r\n$9223372036854775807\r\n":              "invalid length",
	"*1\r\n$2147483648\r\n":                       "invalid length",
	"*1\r\n$+1\r\n":                               "invalid length",
	"*1\r\n$1\r\r\n":                              "invalid length",
	"*1\r\n$\r\n":                                 "invalid length",
	"*01\r\n$002\r\n\r\n\r\n":                     `["\r\n"]`,
	"*1\r\n$1\r\na\rb":                            "longer than announced",
	"*1\r\n$-1\r\n":                               "invalid length",
	"*\n":                                         "invalid length",
	"*" + strings.Repeat("0", 30):                 "invalid length",
	"*1\r\n*1\r\n":                                "expected '$'",
	"*1\r\n$1\r\nabc\r\n":                         "longer than announced",
	strings.Repeat("a", 4097):                     "4096 bytes",
	"GET /a HTTP/1.1\r\n":                         "not HTTP",
}

func TestInput(t *testing.T) {
	for data, want := range inputs {
		require.Contains(t, strings.Join(parse(data, 1), " "), want)
	}
}

func FuzzInput(f *testing.F) {
	for data := range inputs {
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data string) { require.Equal(t, parse(data, len(data)), parse(data, 1)) })
}

func FuzzMatch(f *testing.F) {
	f.Add(`a*[^b]?\*`, "abbcd*")
	f.Add(strings.Repeat("*a", 50)+"b", strings.Repeat("a", 200))
	f.Fuzz(func(t *testing.T, pattern, s string) {
		got := matchGlob(pattern, s)
		require.True(t, !got || strings.HasPrefix(s, literalPrefix(pattern)))
		if want, err := path.Match(pattern, s); err == nil && isPrintableWord(pattern+s) && !strings.ContainsAny(pattern+s, "/-") {
			require.Equal(t, want, got)
		}
	})
}
