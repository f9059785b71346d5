package script

var tableFunctions = nativeFunctions{
	"concat": tableConcat,
	"foreach": func(f *frame) []any {
		t := f.tableArg(1)
		visit := f.functionArg(2)
		for key, value := range f.entries(t, 0) {
			if result := valueOrNil(f.call(visit, key, value), 0); result != nil {
				return results(result)
			}
		}
		return nil
	},
	"foreachi": func(f *frame) []any {
		t := f.tableArg(1)
		visit := f.functionArg(2)
		for i := range f.listLength(t) {
			if result := valueOrNil(f.call(visit, float64(i+1), f.rawGetIndex(t, i+1)), 0); result != nil {
				return results(result)
			}
		}
		return nil
	},
	"getn":   func(f *frame) []any { return results(float64(f.listLength(f.tableArg(1)))) },
	"insert": tableInsert,
	"maxn": func(f *frame) []any {
		most := 0.0
		for key := range f.entries(f.tableArg(1), 0) {
			if n, ok := key.(float64); ok && n > most {
				most = n
			}
		}
		return results(most)
	},
	"remove": tableRemove,
	"sort": func(f *frame) []any {
		s := sorter{frame: f, list: f.tableArg(1)}
		if f.arg(2) != nil {
			s.order = f.functionArg(2)
		}
		s.sort(1, f.listLength(s.list))
		return nil
	},
}

func tableConcat(f *frame) []any {
	separator := ""
	b := stringBuilder{run: f.interpreter}
	if f.arg(2) != nil {
		separator = f.stringArg(2)
	}
	t := f.tableArg(1)
	for i, last := f.optionalIntArg(3, 1), f.optionalIntArg(4, f.listLength(t)); i <= last; i++ {
		f.chargeSteps(1)
		v := f.rawGetIndex(t, i)
		if !isStringOrNumber(v) {
			f.raiseAtCaller("invalid value (%s) at index %d in table for 'concat'", typeOf(v), i)
		}
		b.add(toString(v))
		if i < last {
			b.add(separator)
		}
	}
	return results(b.value())
}

func tableInsert(f *frame) []any {
	t := f.tableArg(1)
	end := f.listLength(t) + 1
	at := end
	if len(f.args) == 3 {
		at = f.intArg(2)
	} else if len(f.args) != 2 {
		f.raiseAtCaller("wrong number of arguments to 'insert'")
	}
	for i := end; i > at; i-- {
		f.rawSet(t, float64(i), f.rawGetIndex(t, i-1))
	}
	f.rawSet(t, float64(at), f.arg(len(f.args)))
	return nil
}

func tableRemove(f *frame) []any {
	t := f.tableArg(1)
	last := f.listLength(t)
	at := f.optionalIntArg(2, last)
	if at < 1 || at > last {
		return nil
	}
	removed := f.rawGetIndex(t, at)
	if last <= len(t.array) && !t.readOnly {
		f.chargeStepsForBytes(16 * (last - at))
		copy(t.array[at-1:], t.array[at:last])
		at = last
	}
	for ; at < last; at++ {
		f.rawSet(t, float64(at), f.rawGetIndex(t, at+1))
	}
	f.rawSet(t, float64(last), nil)
	return results(removed)
}

// A sorter implements table.sort as a median-of-three quicksort. The sort is not stable, so it must compare and
// swap exactly as Lua does to leave equal elements in the same order.
type sorter struct {
	*frame
	list  *table
	order *function
}

func (s sorter) sortsBefore(a, b any) bool {
	if s.order != nil {
		return isTruthy(valueOrNil(s.call(s.order, a, b), 0))
	}
	s.chargeSteps(1)
	return s.less(a, b, false)
}

func (s sorter) element(i int) any { return s.rawGetIndex(s.list, i) }

func (s sorter) swap(i, j int) {
	a := s.element(i)
	b := s.element(j)
	s.rawSet(s.list, float64(i), b)
	s.rawSet(s.list, float64(j), a)
}

// swapIfUnordered swaps elements i and j if they are out of order, and reports whether it did.
func (s sorter) swapIfUnordered(i, j int) bool {
	wrong := s.sortsBefore(s.element(j), s.element(i))
	if wrong {
		s.swap(i, j)
	}
	return wrong
}

func (s sorter) sort(low, high int) {
	for low < high {
		s.swapIfUnordered(low, high)
		if high-low == 1 {
			return
		}
		middle := (low + high) / 2
		if swapped := s.swapIfUnordered(low, middle); !swapped {
			s.swapIfUnordered(middle, high)
		}
		if high-low == 2 {
			return
		}
		// Recurse into the smaller partition, which limits the recursion depth.
		if i := s.partition(low, middle, high); i-low < high-i {
			s.sort(low, i-1)
			low = i + 1
		} else {
			s.sort(i+1, high)
			high = i - 1
		}
	}
}

// partition partitions the range around its middle element and returns that element's final index.
func (s sorter) partition(low, middle, high int) int {
	pivot := s.element(middle)
	s.swap(middle, high-1)
	for i, j := low, high-1; ; s.swap(i, j) {
		for i++; s.sortsBefore(s.element(i), pivot); i++ {
			if i > high {
				s.raiseAtCaller("invalid order function for sorting")
			}
		}
		for j--; s.sortsBefore(pivot, s.element(j)); j-- {
			if j < low {
				s.raiseAtCaller("invalid order function for sorting")
			}
		}
		if j < i {
			s.swap(high-1, i)
			return i
		}
	}
}
