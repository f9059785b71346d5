package script

import "math"

// The powers and logarithms of Go's library are often off in the last bits, where those of C are not:
// its logarithm of 1000 is below 3. The functions of this file work with twice the bits and round once.

// preciseMathSteps is what one of them counts.
const preciseMathSteps = 20

// A doubleDouble number is the sum of two, of which the first is that sum rounded (Dekker, "A floating-point
// technique for extending the available precision").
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

// exp takes out a power of two, and sums Taylor's series for the rest.
func (a doubleDouble) exp() float64 {
	twos := math.Round(a.high / math.Ln2)
	rest := a.plus(ln2.times(doubleDouble{high: -twos}))
	sum := doubleDouble{high: 1}
	for n := 20.0; n > 0; n-- {
		sum = sum.times(rest).dividedBy(doubleDouble{high: n}).plus(doubleDouble{high: 1})
	}
	return math.Ldexp(sum.high, int(twos))
}

// preciseLog takes out a power of two, and sums the series of 2 artanh((x-1)/(x+1)) for the rest.
func preciseLog(x float64) doubleDouble {
	x, twos := math.Frexp(x)
	if x < math.Sqrt2/2 {
		x = 2 * x
		twos = twos - 1
	}
	z := exactSum(x, -1).dividedBy(exactSum(x, 1))
	sum := doubleDouble{}
	for n, square := 35.0, z.times(z); n > 0; n -= 2 {
		sum = sum.times(square).plus(doubleDouble{high: 2}.dividedBy(doubleDouble{high: n}))
	}
	return sum.times(z).plus(ln2.times(doubleDouble{high: float64(twos)}))
}

// isFiniteNonZero reports whether a number is finite and not 0.
func isFiniteNonZero(x float64) bool { return x != 0 && math.Abs(x) <= math.MaxFloat64 }

func power(x, y float64) float64 {
	rough := math.Pow(x, y)
	switch {
	case !isFiniteNonZero(rough) || !isFiniteNonZero(x) || !isFiniteNonZero(y) || math.Abs(x) == 1:
		return fixNaNSign(rough, x, y)
	case x == math.Trunc(x) && y == math.Trunc(y) && y > 0 && math.Abs(rough) < 1<<53: // which is exact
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

// decimalLogarithm rounds where C's does, which is not always to the nearest. It has the logarithm of 2 in
// two parts, of which the first is short enough for an exact product.
func decimalLogarithm(x float64) float64 {
	if x < 0 || !isFiniteNonZero(x) {
		return math.Log(x)
	}
	const high, low = 3.01029995663611771306e-01, 3.69423907715893078616e-13
	x, twos := math.Frexp(x)
	if twos > 0 {
		x = 2 * x
		twos = twos - 1
	}
	n := float64(twos)
	return float64(n*low) + float64(math.Log10E*preciseLog(x).high) + float64(n*high)
}
