package script

import "math"

// Go's powers and logarithms are often inexact in the last bits where C's are not. For example, Go's decimal
// logarithm of 1000 is less than 3. The functions in this file compute with twice the precision and round once.

// preciseMathSteps is the number of steps charged for an expensive math function, such as a power or logarithm.
const preciseMathSteps = 20

// A doubleDouble is an extended-precision number, stored as the sum high + low, where high is the rounded sum
// (Dekker, "A floating-point technique for extending the available precision").
type doubleDouble struct{ high, low float64 }

var ln2 = doubleDouble{math.Ln2, 2.3190468138462996e-17}

func exactSum(a, b float64) doubleDouble {
	sum := a + b
	part := sum - a
	return doubleDouble{sum, (a - (sum - part)) + (b - part)}
}

func (a doubleDouble) plus(b doubleDouble) doubleDouble {
	sum := exactSum(a.high, b.high)
	return exactSum(sum.high, sum.low+a.low+b.low)
}

func (a doubleDouble) times(b doubleDouble) doubleDouble {
	product := float64(a.high * b.high)
	return exactSum(product, math.FMA(a.high, b.high, -product)+a.high*b.low+a.low*b.high)
}

func (a doubleDouble) dividedBy(b doubleDouble) doubleDouble {
	quotient := a.high / b.high
	return exactSum(quotient, a.plus(b.times(doubleDouble{high: -quotient})).high/b.high)
}

// exp returns e to the power a. It factors out a power of two and sums the Taylor series for the remainder.
func (a doubleDouble) exp() float64 {
	twos := math.Round(a.high / math.Ln2)
	rest := a.plus(ln2.times(doubleDouble{high: -twos}))
	sum := doubleDouble{high: 1}
	for n := 20.0; n > 0; n-- {
		sum = sum.times(rest).dividedBy(doubleDouble{high: n}).plus(doubleDouble{high: 1})
	}
	return math.Ldexp(sum.high, int(twos))
}

// preciseLog returns the natural logarithm of x. It factors out a power of two and sums the series of 2
// artanh((x-1)/(x+1)) for the remainder.
func preciseLog(x float64) doubleDouble {
	x, twos := math.Frexp(x)
	if x < math.Sqrt2/2 {
		x = 2 * x
		twos--
	}
	z := exactSum(x, -1).dividedBy(exactSum(x, 1))
	sum := doubleDouble{}
	for n, square := 35.0, z.times(z); n > 0; n -= 2 {
		sum = sum.times(square).plus(doubleDouble{high: 2}.dividedBy(doubleDouble{high: n}))
	}
	return sum.times(z).plus(ln2.times(doubleDouble{high: float64(twos)}))
}

func isFiniteNonZero(x float64) bool { return x != 0 && math.Abs(x) <= math.MaxFloat64 }

func power(x, y float64) float64 {
	rough := math.Pow(x, y)
	switch {
	case !isFiniteNonZero(rough) || !isFiniteNonZero(x) || !isFiniteNonZero(y) || math.Abs(x) == 1:
		return fixNaNSign(rough, x, y)
	case x == math.Trunc(x) && y == math.Trunc(y) && y > 0 && math.Abs(rough) < 1<<53:
		// math.Pow is exact for integer results below 2⁵³.
		return rough
	}
	return math.Copysign(preciseLog(math.Abs(x)).times(doubleDouble{high: y}).exp(), rough)
}

func exponential(x float64) float64 {
	if !(math.Abs(x) < 1000) {
		return fixNaNSign(math.Exp(x), x)
	}
	return doubleDouble{high: x}.exp()
}

func logarithm(x float64) float64 {
	if x < 0 || !isFiniteNonZero(x) {
		return fixNaNSign(math.Log(x), x)
	}
	return preciseLog(x).high
}

// decimalLogarithm returns log10(x) with the same rounding as C, which is not always to the nearest value. It
// splits log10(2) into two parts, and the high part has few enough bits to multiply exactly.
func decimalLogarithm(x float64) float64 {
	if x < 0 || !isFiniteNonZero(x) {
		return math.Log(x)
	}
	const high, low = 3.01029995663611771306e-01, 3.69423907715893078616e-13
	x, twos := math.Frexp(x)
	if twos > 0 {
		x = 2 * x
		twos--
	}
	n := float64(twos)
	return float64(n*low) + float64(math.Log10E*preciseLog(x).high) + float64(n*high)
}
