package script

import (
	"math"
	"strconv"
	"strings"
)

var quoter = strings.NewReplacer(`"`, `\"`, `\`, `\\`, "\n", "\\\n", "\r", `\r`, "\x00", `\000`)

// stringFormat implements string.format. It avoids package fmt, which counts runes instead of bytes and treats
// flags differently.
func stringFormat(f *frame) []any {
	rest := f.stringArg(1)
	b := stringBuilder{run: f.interpreter}
	f.chargeStepsForBytes(len(rest))
	for arg := 1; ; {
		plain, after, found := strings.Cut(rest, "%")
		b.add(plain)
		if !found {
			return results(b.value())
		}
		f.chargeSteps(5)
		if strings.HasPrefix(after, "%") {
			b.add("%")
			rest = after[1:]
			continue
		}
		arg++
		f.checkArg(arg <= len(f.args), arg, "no value")
		var d formatDirective
		d, rest = cutDirective(f, after)
		if d.verb == 'q' {
			b.add(`"`)
			b.addWithReplacements(quoter, f.stringArg(arg))
			b.add(`"`)
		} else {
			b.add(d.formatArg(f, arg))
		}
	}
}

// addWithReplacements appends s with replacer applied. It works in small chunks, so that little is allocated before the
// memory limit is checked.
func (b *stringBuilder) addWithReplacements(replacer *strings.Replacer, s string) {
	for ; s != ""; s = s[min(len(s), 1<<10):] {
		b.add(replacer.Replace(s[:min(len(s), 1<<10)]))
	}
}

// A formatDirective is a parsed C printf conversion, such as %-5.2f.
type formatDirective struct {
	flags string
	// precision is -1 if the directive does not specify it.
	width, precision int
	verb             byte
}

func cutDirective(f *frame, s string) (d formatDirective, rest string) {
	rest = strings.TrimLeft(s, "-+ #0")
	d.flags = s[:len(s)-len(rest)]
	d.precision = -1
	if len(d.flags) > 5 {
		f.raiseAtCaller("invalid format (repeated flags)")
	}
	number := func() (n int) {
		digits := skipWhile(rest, 0, isDigit)
		if digits > 2 {
			f.raiseAtCaller("invalid format (width or precision too long)")
		}
		n, _ = strconv.Atoi("0" + rest[:digits])
		rest = rest[digits:]
		return n
	}
	d.width = number()
	if strings.HasPrefix(rest, ".") {
		rest = rest[1:]
		d.precision = number()
	}
	d.verb = byteAt(rest, 0)
	if strings.IndexByte("cdiouxXeEfgGqs", d.verb) < 0 {
		f.raiseAtCaller("invalid option '%%%s' to 'format'", truncateAtNUL(string([]byte{d.verb})))
	}
	return d, rest[1:]
}

func (d formatDirective) hasFlag(flag string) bool { return strings.Contains(d.flags, flag) }

func (d formatDirective) formatArg(f *frame, arg int) string {
	if d.verb == 's' {
		s := f.stringArg(arg)
		if d.precision >= 0 {
			s = s[:min(len(s), d.precision)]
		} else if len(s) >= 100 {
			return s
		}
		return d.pad("", truncateAtNUL(s), false)
	}
	var s string
	switch n := f.numberArg(arg); d.verb {
	case 'c':
		if math.Abs(n) >= 1<<31 {
			n = 0
		}
		return truncateAtNUL(d.pad("", string([]byte{byte(truncateToInt64(n))}), false))
	case 'd', 'i':
		digits, negative := strings.CutPrefix(strconv.FormatInt(truncateToInt64(n), 10), "-")
		s = d.pad(d.sign(negative), d.padToPrecision(digits), d.precision < 0)
	case 'o', 'u', 'x', 'X':
		s = d.formatUnsigned(n)
	default:
		s = d.pad(d.sign(math.Signbit(n)), d.formatFloat(math.Abs(n)), math.Abs(n) <= math.MaxFloat64)
	}
	if d.verb < 'a' {
		return strings.ToUpper(s)
	}
	return s
}

func (d formatDirective) sign(negative bool) string {
	switch {
	case negative:
		return "-"
	case d.hasFlag("+"):
		return "+"
	case d.hasFlag(" "):
		return " "
	}
	return ""
}

// padToPrecision pads an integer with leading zeros to the directive's precision.
func (d formatDirective) padToPrecision(digits string) string {
	if d.precision == 0 && digits == "0" {
		return ""
	}
	return strings.Repeat("0", max(d.precision-len(digits), 0)) + digits
}

func (d formatDirective) formatUnsigned(n float64) string {
	whole := uint64(truncateToInt64(n))
	base := 16
	prefix := ""
	if n >= 1<<63 {
		whole = uint64(truncateToInt64(n-1<<63)) ^ 1<<63
	}
	switch {
	case d.verb == 'o':
		base = 8
	case d.verb == 'u':
		base = 10
	case d.hasFlag("#") && whole != 0:
		prefix = "0x"
	}
	digits := d.padToPrecision(strconv.FormatUint(whole, base))
	if base == 8 && d.hasFlag("#") && !strings.HasPrefix(digits, "0") {
		digits = "0" + digits
	}
	return d.pad(prefix, digits, d.precision < 0)
}

func (d formatDirective) formatFloat(n float64) string {
	verb := d.verb | 0x20
	precision := d.precision
	if precision < 0 {
		precision = 6
	}
	switch {
	case !(n <= math.MaxFloat64):
		return formatNumber(n, 0)
	case !d.hasFlag("#"):
		return strconv.FormatFloat(n, verb, precision, 64)
	case verb == 'g':
		// C's %#g keeps trailing zeros, but strconv's 'g' drops them. Choose between 'e' and 'f' as %g would.
		verb = 'e'
		precision = max(precision, 1) - 1
		_, after, _ := strings.Cut(strconv.FormatFloat(n, verb, precision, 64), "e")
		if exponent, _ := strconv.Atoi(after); exponent >= -4 && exponent <= precision {
			verb = 'f'
			precision -= exponent
		}
	}
	s := strconv.FormatFloat(n, verb, precision, 64)
	if end := skipWhile(s, 0, isDigit); precision == 0 {
		return s[:end] + "." + s[end:]
	}
	return s
}

func (d formatDirective) pad(prefix, s string, takesZeros bool) string {
	switch n := max(d.width-len(prefix)-len(s), 0); {
	case d.hasFlag("-"):
		return prefix + s + strings.Repeat(" ", n)
	case d.hasFlag("0") && takesZeros:
		return prefix + strings.Repeat("0", n) + s
	default:
		return strings.Repeat(" ", n) + prefix + s
	}
}
