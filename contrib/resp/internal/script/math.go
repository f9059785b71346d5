package script

import (
	"fmt"
	"math"
	"math/bits"
)

var mathFunctions = natives{
	"abs":   ofOne(math.Abs),
	"acos":  ofOne(func(x float64) float64 { return math.Atan2(otherLeg(x), x) }),
	"asin":  ofOne(func(x float64) float64 { return math.Atan2(x, otherLeg(x)) }),
	"atan":  ofOne(math.Atan),
	"atan2": ofTwo(math.Atan2),
	"ceil":  ofOne(math.Ceil),
	"cos":   ofOne(math.Cos),
	"cosh":  ofOne(math.Cosh),
	"deg":   ofOne(func(x float64) float64 { return x / (math.Pi / 180) }),
	"exp":   costly(ofOne(exponential)),
	"floor": ofOne(math.Floor),
	"fmod":  costly(ofTwo(remainder)),
	"frexp": func(f *frame) []any {
		fraction, exponent := math.Frexp(f.numberAt(1))
		return results(fraction, float64(exponent))
	},
	"ldexp": func(f *frame) []any {
		exponent := f.intAt(2)
		return results(math.Ldexp(f.numberAt(1), exponent))
	},
	"log":   costly(ofOne(logarithm)),
	"log10": costly(ofOne(decimalLogarithm)),
	"max":   extreme(func(x, best float64) bool { return x > best }),
	"min":   extreme(func(x, best float64) bool { return x < best }),
	"mod":   costly(ofTwo(remainder)),
	"modf": func(f *frame) []any {
		x := f.numberAt(1)
		if math.IsInf(x, 0) {
			return results(x, math.Copysign(0, x))
		}
		return results(math.Trunc(x), math.Copysign(x-math.Trunc(x), x))
	},
	"pow":    costly(ofTwo(power)),
	"rad":    ofOne(func(x float64) float64 { return x * (math.Pi / 180) }),
	"random": random,
	"randomseed": func(f *frame) []any {
		f.random = uint64(uint32(f.intAt(1)))<<16 | 0x330e
		return nil
	},
	"sin":  ofOne(math.Sin),
	"sinh": ofOne(math.Sinh),
	"sqrt": ofOne(math.Sqrt),
	"tan":  ofOne(math.Tan),
	"tanh": ofOne(math.Tanh),
}

func ofOne(apply func(float64) float64) func(*frame) []any {
	return func(f *frame) []any { return results(apply(f.numberAt(1))) }
}

func ofTwo(apply func(x, y float64) float64) func(*frame) []any {
	return func(f *frame) []any {
		y := f.numberAt(2) // Redis complains of this one first
		return results(apply(f.numberAt(1), y))
	}
}

func costly(native func(*frame) []any) func(*frame) []any {
	return func(f *frame) []any {
		f.work(preciseSteps)
		return native(f)
	}
}

// otherLeg is √(1 - x²). Go's Asin and Acos lose half of their digits near 1, which distances on a globe need.
func otherLeg(x float64) float64 { return math.Sqrt((1 - x) * (1 + x)) }

func remainder(x, y float64) float64 { return signedNaN(math.Mod(x, y), x, y) }

// signedNaN gives a result that is not a number the sign that it has in Redis, since tostring shows that.
func signedNaN(result float64, operands ...float64) float64 {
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

func extreme(beats func(x, best float64) bool) func(*frame) []any {
	return func(f *frame) []any {
		best := f.numberAt(1)
		for i := 2; i <= len(f.args); i++ {
			if x := f.numberAt(i); beats(x, best) {
				best = x
			}
		}
		return results(best)
	}
}

// random has the generator lrand48 of POSIX, so that a seed gives the numbers of Redis.
func random(f *frame) []any {
	f.random = (f.random*0x5deece66d + 0xb) % (1 << 48)
	x := float64(f.random>>17%math.MaxInt32) / math.MaxInt32
	low := 1
	switch len(f.args) {
	case 0:
		return results(x)
	case 1:
	case 2:
		low = f.intAt(1)
	default:
		f.fail("wrong number of arguments")
	}
	high := f.intAt(len(f.args))
	f.check(low <= high, len(f.args), "interval is empty")
	return results(math.Floor(x*float64(int32(high-low+1))) + float64(low))
}

var bitFunctions = natives{
	"arshift": shifting(func(a uint32, n int) uint32 { return uint32(int32(a) >> n) }),
	"band":    folding(func(a, b uint32) uint32 { return a & b }),
	"bnot":    func(f *frame) []any { return signed(^f.bitsAt(1)) },
	"bor":     folding(func(a, b uint32) uint32 { return a | b }),
	"bswap":   func(f *frame) []any { return signed(bits.ReverseBytes32(f.bitsAt(1))) },
	"bxor":    folding(func(a, b uint32) uint32 { return a ^ b }),
	"lshift":  shifting(func(a uint32, n int) uint32 { return a << n }),
	"rol":     shifting(bits.RotateLeft32),
	"ror":     shifting(func(a uint32, n int) uint32 { return bits.RotateLeft32(a, -n) }),
	"rshift":  shifting(func(a uint32, n int) uint32 { return a >> n }),
	"tobit":   func(f *frame) []any { return signed(f.bitsAt(1)) },
	"tohex": func(f *frame) []any {
		b := f.bitsAt(1)
		format := "%08x"
		digits := int64(8)
		if len(f.args) > 1 {
			digits = int64(int32(f.bitsAt(2)))
		}
		if digits < 0 {
			format = "%08X"
			digits = -digits
		}
		return results(fmt.Sprintf(format, b)[8-min(digits, 8):])
	},
}

// bitsAt rounds an argument to 32 bits. The sum has them at the end of its mantissa.
func (f *frame) bitsAt(i int) uint32 {
	return uint32(math.Float64bits(f.numberAt(i) + (1<<52 + 1<<51)))
}

func signed(b uint32) []any { return results(float64(int32(b))) }

func shifting(shift func(a uint32, n int) uint32) func(*frame) []any {
	return func(f *frame) []any { return signed(shift(f.bitsAt(1), int(f.bitsAt(2)%32))) }
}

func folding(combine func(a, b uint32) uint32) func(*frame) []any {
	return func(f *frame) []any {
		b := f.bitsAt(1)
		for i := len(f.args); i > 1; i-- {
			b = combine(b, f.bitsAt(i))
		}
		return signed(b)
	}
}
