package script

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// maxNesting limits how deeply tables may nest in JSON, as in Redis, and in a script's reply.
const maxNesting = 1000

// jsonSettings lists the cjson configuration functions, which Redis supports but this package does not.
const jsonSettings = "new decode_invalid_numbers decode_max_depth encode_invalid_numbers encode_keep_buffer " +
	"encode_max_depth encode_number_precision encode_sparse_array"

var jsonFunctions = nativeFunctions{
	"encode": func(f *frame) []any {
		f.checkArg(len(f.args) == 1, 1, "expected 1 argument")
		e := encoder{f, stringBuilder{run: f.interpreter}}
		e.encode(f.arg(1), 1)
		return results(e.out.value())
	},
	"decode": func(f *frame) []any {
		f.checkArg(len(f.args) == 1, 1, "expected 1 argument")
		d := decoder{frame: f, text: f.stringArg(1)}
		if len(d.text) > 1 && (d.text[0] == 0 || d.text[1] == 0) {
			f.raiseAtCaller("JSON parser does not support UTF-16 or UTF-32")
		}
		f.chargeStepsForBytes(4 * len(d.text))
		d.advance()
		v := d.decode(1)
		d.expect("T_END", "the end")
		return results(v)
	},
}

var jsonEscaper = func() *strings.Replacer {
	pairs := []string{`"`, `\"`, `\`, `\\`, "/", `\/`, "\b", `\b`, "\f", `\f`, "\n", `\n`, "\r", `\r`, "\t", `\t`, "\x7f", `\u007f`}
	for c := range ' ' {
		pairs = append(pairs, string(c), fmt.Sprintf(`\u%04x`, c))
	}
	return strings.NewReplacer(pairs...)
}()

type encoder struct {
	*frame
	out stringBuilder
}

func (e *encoder) encode(v any, depth int) {
	e.chargeSteps(2)
	switch v := v.(type) {
	case nil, null:
		e.out.add("null")
	case bool:
		e.out.add(toString(v))
	case float64:
		e.encodeNumber(v)
	case string:
		e.out.add(`"`)
		e.out.addWithReplacements(jsonEscaper, v)
		e.out.add(`"`)
	case *table:
		if depth > maxNesting {
			e.raiseAtCaller("Cannot serialise, excessive nesting (%d)", depth)
		}
		if n := e.arrayLength(v); n > 0 {
			e.encodeArray(v, n, depth)
		} else {
			e.encodeObject(v, depth)
		}
	default:
		e.raiseAtCaller("Cannot serialise %s: type not supported", typeOf(v))
	}
}

func (e *encoder) encodeNumber(n float64) {
	if math.IsInf(n, 0) || math.IsNaN(n) {
		e.raiseAtCaller("Cannot serialise number: must not be NaN or Inf")
	}
	e.out.add(toString(n))
}

// arrayLength returns the largest key of t if all keys are positive integers, and 0 otherwise.
func (e *encoder) arrayLength(t *table) int {
	last, count := 0.0, 0.0
	for key := range e.entries(t, 0) {
		n, _ := key.(float64)
		if n < 1 || n != math.Floor(n) {
			return 0
		}
		last = max(last, n)
		count++
	}
	if last > math.MaxInt32 {
		e.abort(limitError("cjson cannot encode a table whose keys are such large numbers; convert them to strings"))
	}
	if last > 2*count && last > 10 {
		e.raiseAtCaller("Cannot serialise table: excessively sparse array")
	}
	return int(last)
}

func (e *encoder) encodeArray(t *table, n, depth int) {
	for i, before := 1, "["; i <= n; i, before = i+1, "," {
		e.out.add(before)
		e.encode(e.rawGetIndex(t, i), depth+1)
	}
	e.out.add("]")
}

func (e *encoder) encodeObject(t *table, depth int) {
	e.out.add("{")
	separator := ""
	for key, v := range e.entries(t, 0) {
		e.out.add(separator)
		switch key := key.(type) {
		case string:
			e.encode(key, depth)
		case float64:
			e.out.add(`"`)
			e.encodeNumber(key)
			e.out.add(`"`)
		default:
			e.raiseAtCaller("Cannot serialise %s: table key must be a number or string", typeOf(key))
		}
		e.out.add(":")
		e.encode(v, depth+1)
		separator = ","
	}
	e.out.add("}")
}

// A decoder parses JSON like cjson, which does not validate UTF-8 and accepts any number that C can parse.
type decoder struct {
	*frame
	text string
	// start and end are the offsets of the current token in text.
	start, end int
	// kind is cjson's name for the current token, or its error text if the token is invalid.
	kind   string
	scalar any
}

var jsonPunctuation = [256]string{0: "T_END", '{': "T_OBJ_BEGIN", '}': "T_OBJ_END", '[': "T_ARR_BEGIN", ']': "T_ARR_END",
	',': "T_COMMA", ':': "T_COLON"}

func (d *decoder) expect(kind, described string) {
	if d.kind != kind {
		d.raiseAtCaller("Expected %s but found %s at character %d", described, d.kind, d.start+1)
	}
	if kind != "T_END" {
		d.advance()
	}
}

func (d *decoder) decode(depth int) any {
	if v := d.scalar; v != nil {
		d.advance()
		return v
	}
	isObject := d.kind == "T_OBJ_BEGIN"
	closing := "T_ARR_END"
	described := "comma or array end"
	if isObject {
		closing = "T_OBJ_END"
		described = "comma or object end"
	}
	if depth > maxNesting && (isObject || d.kind == "T_ARR_BEGIN") {
		d.raiseAtCaller("Found too many nested data structures (%d) at character %d", depth, d.end)
	}
	if isObject {
		d.advance()
	} else {
		d.expect("T_ARR_BEGIN", "value")
	}
	t := d.newTable(0, 0)
	for i := 1; d.kind != closing; i++ {
		if i > 1 {
			d.expect("T_COMMA", described)
		}
		var key any = float64(i)
		if isObject {
			key = d.scalar
			d.expect("T_STRING", "object key string")
			d.expect("T_COLON", "colon")
		}
		d.rawSet(t, key, d.decode(depth+1))
	}
	d.advance()
	return t
}

func (d *decoder) advance() {
	d.chargeSteps(1)
	d.start = skipWhile(d.text, d.end, func(c byte) bool { return c == ' ' || c == '\t' || c == '\n' || c == '\r' })
	rest := d.text[d.start:]
	found := func(kind string, scalar any, length int) {
		d.kind = kind
		d.scalar = scalar
		d.end = d.start + length
	}
	switch c := byteAt(rest, 0); {
	case jsonPunctuation[c] != "":
		found(jsonPunctuation[c], nil, 1)
	case c == '"':
		d.scanString()
	case strings.HasPrefix(rest, "true"):
		found("T_BOOLEAN", true, len("true"))
	case strings.HasPrefix(rest, "false"):
		found("T_BOOLEAN", false, len("false"))
	case strings.HasPrefix(rest, "null"):
		found("T_NULL", null{}, len("null"))
	case isDigit(c) || isSign(c) || hasPrefixFold(rest, "inf") || hasPrefixFold(rest, "nan"):
		if n, length := parseNumberPrefix(rest); length > 0 {
			found("T_NUMBER", n, length)
		} else {
			found("invalid number", nil, 0)
		}
	default:
		found("invalid token", nil, 0)
	}
}

func (d *decoder) scanString() {
	b := stringBuilder{run: d.interpreter}
	for i := d.start + 1; ; {
		end := skipWhile(d.text, i, func(c byte) bool { return c != '"' && c != '\\' && c != 0 })
		b.add(d.text[i:end])
		rest := d.text[end:]
		wrong := "invalid escape code"
		switch escape := strings.IndexByte(`"\/bfnrt`, byteAt(rest, 1)); {
		case byteAt(rest, 0) == '"':
			d.kind = "T_STRING"
			d.scalar = b.value()
			d.end = end + 1
			return
		case byteAt(rest, 0) == 0:
			wrong = "unexpected end of string"
		case escape >= 0:
			b.add("\"\\/\b\f\n\r\t"[escape : escape+1])
			i = end + 2
			continue
		case byteAt(rest, 1) == 'u':
			if c, length := parseUnicodeEscape(rest); length > 0 {
				b.add(string(c))
				i = end + length
				continue
			}
			wrong = "invalid unicode escape code"
		}
		d.kind = wrong
		d.scalar = nil
		d.start = end
		return
	}
}

// parseUnicodeEscape parses one \u escape, or two that form a surrogate pair. It returns length 0 for an invalid
// escape.
func parseUnicodeEscape(s string) (c rune, length int) {
	const width = len(`\u0000`)
	unit := func(s string) rune {
		if len(s) >= width && strings.HasPrefix(s, `\u`) {
			if n, err := strconv.ParseUint(s[2:width], 16, 16); err == nil {
				return rune(n)
			}
		}
		return -1
	}
	c = unit(s)
	if c < 0 {
		return 0, 0
	}
	if !utf16.IsSurrogate(c) {
		return c, width
	}
	c = utf16.DecodeRune(c, unit(s[width:]))
	if c == utf8.RuneError {
		return 0, 0
	}
	return c, 2 * width
}
