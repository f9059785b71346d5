package script

import (
	"fmt"
	"math"
	"math/bits"
)

var mathFunctions = nativeFunctions{
	"abs":   wrapUnary(math.Abs),
	"acos":  wrapUnary(func(x float64) float64 { return math.Atan2(sqrtOneMinusSquare(x), x) }),
	"asin":  wrapUnary(func(x float64) float64 { return math.Atan2(x, sqrtOneMinusSquare(x)) }),
	"atan":  wrapUnary(math.Atan),
	"atan2": wrapBinary(math.Atan2),
	"ceil":  wrapUnary(math.Ceil),
	"cos":   wrapUnary(math.Cos),
	"cosh":  wrapUnary(math.Cosh),
	"deg":   wrapUnary(func(x float64) float64 { return x / (math.Pi / 180) }),
	"exp":   withPreciseMathCost(wrapUnary(exponential)),
	"floor": wrapUnary(math.Floor),
	"fmod":  withPreciseMathCost(wrapBinary(remainder)),
	"frexp": func(f *frame) []any {
		fraction, exponent := math.Frexp(f.numberArg(1))
		return results(fraction, float64(exponent))
	},
	"ldexp": func(f *frame) []any {
		exponent := f.intArg(2)
		return results(math.Ldexp(f.numberArg(1), exponent))
	},
	"log":   withPreciseMathCost(wrapUnary(logarithm)),
	"log10": withPreciseMathCost(wrapUnary(decimalLogarithm)),
	"max":   minMaxFunction(func(x, best float64) bool { return x > best }),
	"min":   minMaxFunction(func(x, best float64) bool { return x < best }),
	"mod":   withPreciseMathCost(wrapBinary(remainder)),
	"modf": func(f *frame) []any {
		x := f.numberArg(1)
		if math.IsInf(x, 0) {
			return results(x, math.Copysign(0, x))
		}
		return results(math.Trunc(x), math.Copysign(x-math.Trunc(x), x))
	},
	"pow":    withPreciseMathCost(wrapBinary(power)),
	"rad":    wrapUnary(func(x float64) float64 { return x * (math.Pi / 180) }),
	"random": mathRandom,
	"randomseed": func(f *frame) []any {
		f.random = uint64(uint32(f.intArg(1)))<<16 | 0x330e
		return nil
	},
	"sin":  wrapUnary(math.Sin),
	"sinh": wrapUnary(math.Sinh),
	"sqrt": wrapUnary(math.Sqrt),
	"tan":  wrapUnary(math.Tan),
	"tanh": wrapUnary(math.Tanh),
}

func wrapUnary(apply func(float64) float64) func(*frame) []any {
	return func(f *frame) []any { return results(apply(f.numberArg(1))) }
}

func wrapBinary(apply func(x, y float64) float64) func(*frame) []any {
	return func(f *frame) []any {
		// Redis reports an invalid second argument before an invalid first argument.
		y := f.numberArg(2)
		return results(apply(f.numberArg(1), y))
	}
}

func withPreciseMathCost(native func(*frame) []any) func(*frame) []any {
	return func(f *frame) []any {
		f.chargeSteps(preciseMathSteps)
		return native(f)
	}
}

// sqrtOneMinusSquare returns √(1 - x²), from which asin and acos are computed. Go's Asin and Acos lose half of
// their digits near 1, and great-circle distances need those digits.
func sqrtOneMinusSquare(x float64) float64 { return math.Sqrt((1 - x) * (1 + x)) }

func remainder(x, y float64) float64 { return fixNaNSign(math.Mod(x, y), x, y) }

// fixNaNSign gives a NaN result the sign that it would have in Redis, because tostring shows the sign.
func fixNaNSign(result float64, operands ...float64) float64 {
	if !math.IsNaN(result) {
		return result
	}
	for _, x := range operands {
		if math.IsNaN(x) {
			return x
		}
	}
	return math.Copysign(result, -1)
}

func minMaxFunction(beats func(x, best float64) bool) func(*frame) []any {
	return func(f *frame) []any {
		best := f.numberArg(1)
		for i := 2; i <= len(f.args); i++ {
			if x := f.numberArg(i); beats(x, best) {
				best = x
			}
		}
		return results(best)
	}
}

// mathRandom implements math.random with the POSIX lrand48 generator, so that a seed produces the same sequence as
// in Redis.
func mathRandom(f *frame) []any {
	f.random = (f.random*0x5deece66d + 0xb) % (1 << 48)
	x := float64(f.random>>17%math.MaxInt32) / math.MaxInt32
	low := 1
	switch len(f.args) {
	case 0:
		return results(x)
	case 1:
	case 2:
		low = f.intArg(1)
	default:
		f.raiseAtCaller("wrong number of arguments")
	}
	high := f.intArg(len(f.args))
	f.checkArg(low <= high, len(f.args), "interval is empty")
	return results(math.Floor(x*float64(int32(high-low+1))) + float64(low))
}

var bitFunctions = nativeFunctions{
	"arshift": shiftFunction(func(a uint32, n int) uint32 { return uint32(int32(a) >> n) }),
	"band":    bitwiseFunction(func(a, b uint32) uint32 { return a & b }),
	"bnot":    func(f *frame) []any { return int32Result(^f.bitsArg(1)) },
	"bor":     bitwiseFunction(func(a, b uint32) uint32 { return a | b }),
	"bswap":   func(f *frame) []any { return int32Result(bits.ReverseBytes32(f.bitsArg(1))) },
	"bxor":    bitwiseFunction(func(a, b uint32) uint32 { return a ^ b }),
	"lshift":  shiftFunction(func(a uint32, n int) uint32 { return a << n }),
	"rol":     shiftFunction(bits.RotateLeft32),
	"ror":     shiftFunction(func(a uint32, n int) uint32 { return bits.RotateLeft32(a, -n) }),
	"rshift":  shiftFunction(func(a uint32, n int) uint32 { return a >> n }),
	"tobit":   func(f *frame) []any { return int32Result(f.bitsArg(1)) },
	"tohex": func(f *frame) []any {
		b := f.bitsArg(1)
		format := "%08x"
		digits := int64(8)
		if len(f.args) > 1 {
			digits = int64(int32(f.bitsArg(2)))
		}
		if digits < 0 {
			format = "%08X"
			digits = -digits
		}
		return results(fmt.Sprintf(format, b)[8-min(digits, 8):])
	},
}

// bitsArg returns argument i rounded to a 32-bit integer. Adding 2⁵² + 2⁵¹ moves the integer into the low bits of
// the mantissa.
func (f *frame) bitsArg(i int) uint32 {
	return uint32(math.Float64bits(f.numberArg(i) + (1<<52 + 1<<51)))
}

func int32Result(b uint32) []any { return results(float64(int32(b))) }

func shiftFunction(shift func(a uint32, n int) uint32) func(*frame) []any {
	return func(f *frame) []any { return int32Result(shift(f.bitsArg(1), int(f.bitsArg(2)%32))) }
}

func bitwiseFunction(combine func(a, b uint32) uint32) func(*frame) []any {
	return func(f *frame) []any {
		b := f.bitsArg(1)
		for i := len(f.args); i > 1; i-- {
			b = combine(b, f.bitsArg(i))
		}
		return int32Result(b)
	}
}
