package resp

import (
	"bytes"
	"errors"
	"math"
	"math/big"
	"strconv"
	"strings"
)

// Like Redis on x86-64, INCRBYFLOAT and HINCRBYFLOAT compute with the precision and range of a C long double.
const (
	floatMantissaBits = 64
	minFloatExponent  = -16444
	maxFloatExponent  = 16384
	maxFloatBytes     = 5 << 10

	errNotFloat    replyError = "ERR value is not a valid float"
	errInfiniteSum replyError = "ERR increment would produce NaN or Infinity"
)

// parseFloat parses a decimal or hexadecimal number, or an infinity. It rejects NaN and numbers that are out of range.
func parseFloat(b []byte) (_ *big.Float, ok bool) {
	if len(b) > maxFloatBytes {
		return nil, false
	}
	text := strings.ToLower(string(b))
	mantissa, _, _ := strings.Cut(text, "e")
	if strings.Contains(text, "x") {
		mantissa, _, _ = strings.Cut(text, "p")
		if mantissa == text {
			// Unlike C, Go requires an exponent in a hexadecimal number.
			text += "p0"
		}
	}
	// Let strconv check the syntax, because package big accepts more forms than C.
	rounded, err := strconv.ParseFloat(text, 64)
	switch {
	case errors.Is(err, strconv.ErrSyntax), math.IsNaN(rounded), strings.Contains(text, "_"):
		return nil, false
	case err == nil && math.IsInf(rounded, 0), strings.Trim(mantissa, "+-.0x") == "":
		return big.NewFloat(rounded), true
	}
	f, _, err := big.ParseFloat(text, 0, floatMantissaBits, big.ToNearestEven)
	if err != nil || f.IsInf() || f.Sign() == 0 {
		return nil, false
	}
	exponent := f.MantExp(nil)
	return f, minFloatExponent <= exponent && exponent <= maxFloatExponent
}

// formatSum returns a+b with at most 17 decimal places.
func formatSum(a, b *big.Float) ([]byte, error) {
	if a.IsInf() || b.IsInf() {
		return nil, errInfiniteSum
	}
	sum := new(big.Float).SetPrec(floatMantissaBits).Add(a, b)
	if sum.MantExp(nil) > maxFloatExponent {
		return nil, errInfiniteSum
	}
	text := bytes.TrimSuffix(bytes.TrimRight(sum.Append(nil, 'f', 17), "0"), []byte("."))
	if string(text) == "-0" {
		text = text[1:]
	}
	return text, nil
}

// zeroIfMissing returns text, or "0" for the nil that stands for a missing key or field.
func zeroIfMissing(text []byte) []byte {
	if text == nil {
		return []byte("0")
	}
	return text
}
