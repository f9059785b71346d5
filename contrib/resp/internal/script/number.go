package script

import (
	"math"
	"strconv"
	"strings"
)

// formatNumber formats n like C's %g with the given number of significant digits.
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

// parseNumber parses a string that contains only a number and optional surrounding white space.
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

// parseNumberPrefix parses the number at the start of s, like C's strtod. It returns length 0 if there is no
// number.
func parseNumberPrefix(s string) (n float64, length int) {
	start := 0
	sign := 1.0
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
		// strconv.ParseFloat requires an exponent in a hexadecimal number.
		suffix = "p0"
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
	// On overflow ParseFloat returns infinity, like strtod.
	n, _ = strconv.ParseFloat(s[:end]+suffix, 64)
	return n, end
}

// parseInBase parses all of s like C's strtoul, so "-1" yields 2⁶⁴ - 1.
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
	// On overflow ParseUint returns the maximum value, like strtoul.
	whole, err := strconv.ParseUint(s, base, 64)
	if negative && err == nil {
		whole = -whole
	}
	return float64(whole), true
}

// truncateToInt64 converts n to an integer like Redis on x86-64, where every out-of-range value becomes math.MinInt64.
func truncateToInt64(n float64) int64 {
	if !(math.Abs(n) < 1<<63) {
		return math.MinInt64
	}
	return int64(n)
}
