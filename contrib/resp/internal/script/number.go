package script

import (
	"math"
	"strconv"
	"strings"
)

// formatNumber is %g of C.
func formatNumber(n float64, digits int) string {
	var s string
	switch {
	case math.IsNaN(n):
		s = "nan"
	case math.IsInf(n, 0):
		s = "inf"
	default:
		return strconv.FormatFloat(n, 'g', digits, 64)
	}
	if math.Signbit(n) {
		return "-" + s
	}
	return s
}

// parseNumber reads a string that has a number and blanks around it.
func parseNumber(s string) (n float64, ok bool) {
	s = truncateAtNUL(s)
	s = s[skipWhile(s, 0, isSpace):]
	n, length := parseNumberPrefix(s)
	return n, length > 0 && skipWhile(s, length, isSpace) == len(s)
}

func isHexDigit(c byte) bool { return isDigit(c) || c|0x20-'a' < 6 }

func isSign(c byte) bool { return c == '+' || c == '-' }

func hasPrefixFold(s, prefix string) bool {
	return len(s) >= len(prefix) && strings.EqualFold(s[:len(prefix)], prefix)
}

// parseNumberPrefix reads the number with which s begins, as strtod of C does. Its length is 0 if there is none.
func parseNumberPrefix(s string) (n float64, length int) {
	start, sign := 0, 1.0
	if isSign(byteAt(s, 0)) {
		start++
	}
	if byteAt(s, 0) == '-' {
		sign = -1
	}
	n, length = parseUnsignedPrefix(s[start:])
	if length == 0 {
		return 0, 0
	}
	return math.Copysign(n, sign), start + length
}

func parseUnsignedPrefix(s string) (n float64, length int) {
	switch {
	case hasPrefixFold(s, "infinity"):
		return math.Inf(1), len("infinity")
	case hasPrefixFold(s, "inf"):
		return math.Inf(1), len("inf")
	case hasPrefixFold(s, "nan"):
		return math.NaN(), len("nan")
	}
	start := 0
	digit := isDigit
	mark := byte('e')
	suffix := ""
	if hasPrefixFold(s, "0x") && (isHexDigit(byteAt(s, 2)) || (byteAt(s, 2) == '.' && isHexDigit(byteAt(s, 3)))) {
		start = 2
		digit = isHexDigit
		mark = 'p'
		suffix = "p0" // Go wants an exponent there
	}
	end := skipWhile(s, start, digit)
	if byteAt(s, end) == '.' {
		end = skipWhile(s, end+1, digit)
	}
	if end == 0 || s[:end] == "." {
		return 0, 0
	}
	if exponent := end + 1; byteAt(s, end)|0x20 == mark {
		if isSign(byteAt(s, exponent)) {
			exponent++
		}
		if isDigit(byteAt(s, exponent)) {
			end = skipWhile(s, exponent, isDigit)
			suffix = ""
		}
	}
	n, _ = strconv.ParseFloat(s[:end]+suffix, 64) // what is too large is infinite
	return n, end
}

// parseInBase is strtoul of C for a whole string, by which -1 is 2⁶⁴ - 1.
func parseInBase(s string, base int) (n float64, ok bool) {
	s = strings.Trim(truncateAtNUL(s), " \t\n\v\f\r")
	negative := byteAt(s, 0) == '-'
	if isSign(byteAt(s, 0)) {
		s = s[1:]
	}
	if base == 16 && hasPrefixFold(s, "0x") {
		s = s[2:]
	}
	if s == "" || skipWhile(s, 0, func(c byte) bool {
		return (isDigit(c) && int(c-'0') < base) || (c|0x20 >= 'a' && int(c|0x20-'a')+10 < base)
	}) < len(s) {
		return 0, false
	}
	whole, err := strconv.ParseUint(s, base, 64) // what is too large is the largest
	if negative && err == nil {
		whole = -whole
	}
	return float64(whole), true
}

// truncate converts a number as Redis does on x86-64, where all that do not fit become the least.
func truncate(n float64) int64 {
	if !(math.Abs(n) < 1<<63) {
		return math.MinInt64
	}
	return int64(n)
}
