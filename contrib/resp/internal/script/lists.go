package script

var listFunctions = natives{
	"concat": join,
	"foreach": func(f *frame) []any {
		t := f.tableAt(1)
		visit := f.functionAt(2)
		for key, value := range f.entries(t, 0) {
			if result := nth(f.call(visit, key, value), 0); result != nil {
				return results(result)
			}
		}
		return nil
	},
	"foreachi": func(f *frame) []any {
		t := f.tableAt(1)
		visit := f.functionAt(2)
		for i := range f.border(t) {
			if result := nth(f.call(visit, float64(i+1), f.at(t, i+1)), 0); result != nil {
				return results(result)
			}
		}
		return nil
	},
	"getn":   func(f *frame) []any { return results(float64(f.border(f.tableAt(1)))) },
	"insert": insert,
	"maxn": func(f *frame) []any {
		most := 0.0
		for key := range f.entries(f.tableAt(1), 0) {
			if n, ok := key.(float64); ok && n > most {
				most = n
			}
		}
		return results(most)
	},
	"remove": remove,
	"sort": func(f *frame) []any {
		s := sorter{frame: f, list: f.tableAt(1)}
		if f.arg(2) != nil {
			s.order = f.functionAt(2)
		}
		s.sort(1, f.border(s.list))
		return nil
	},
}

func join(f *frame) []any {
	separator := ""
	b := builder{run: f.run}
	if f.arg(2) != nil {
		separator = f.textAt(2)
	}
	t := f.tableAt(1)
	for i, last := f.intOr(3, 1), f.intOr(4, f.border(t)); i <= last; i++ {
		f.work(1)
		v := f.at(t, i)
		if !isText(v) {
			f.fail("invalid value (%s) at index %d in table for 'concat'", typeOf(v), i)
		}
		b.add(display(v))
		if i < last {
			b.add(separator)
		}
	}
	return results(b.value())
}

func insert(f *frame) []any {
	t := f.tableAt(1)
	end := f.border(t) + 1
	at := end
	if len(f.args) == 3 {
		at = f.intAt(2)
	} else if len(f.args) != 2 {
		f.fail("wrong number of arguments to 'insert'")
	}
	for i := end; i > at; i-- {
		f.set(t, float64(i), f.at(t, i-1))
	}
	f.set(t, float64(at), f.arg(len(f.args)))
	return nil
}

func remove(f *frame) []any {
	t := f.tableAt(1)
	last := f.border(t)
	at := f.intOr(2, last)
	if at < 1 || at > last {
		return nil
	}
	removed := f.at(t, at)
	if last <= len(t.array) && !t.readOnly {
		f.scan(16 * (last - at))
		copy(t.array[at-1:], t.array[at:last])
		at = last
	}
	for ; at < last; at++ {
		f.set(t, float64(at), f.at(t, at+1))
	}
	f.set(t, float64(last), nil)
	return results(removed)
}

// A sorter is quicksort with the median of three. It is not stable, so it has to compare and swap just
// as Lua does to leave equal elements in the same order.
type sorter struct {
	*frame
	list  *table
	order *function
}

func (s sorter) before(a, b any) bool {
	if s.order != nil {
		return isTrue(nth(s.call(s.order, a, b), 0))
	}
	s.work(1)
	return s.less(a, b, false)
}

func (s sorter) element(i int) any { return s.at(s.list, i) }

func (s sorter) swap(i, j int) {
	a := s.element(i)
	b := s.element(j)
	s.set(s.list, float64(i), b)
	s.set(s.list, float64(j), a)
}

// arrange swaps two elements that are out of order, and reports whether they were.
func (s sorter) arrange(i, j int) bool {
	wrong := s.before(s.element(j), s.element(i))
	if wrong {
		s.swap(i, j)
	}
	return wrong
}

func (s sorter) sort(low, high int) {
	for low < high {
		s.arrange(low, high)
		if high-low == 1 {
			return
		}
		middle := (low + high) / 2
		if swapped := s.arrange(low, middle); !swapped {
			s.arrange(middle, high)
		}
		if high-low == 2 {
			return
		}
		// The smaller part comes first, which also bounds the recursion.
		if i := s.partition(low, middle, high); i-low < high-i {
			s.sort(low, i-1)
			low = i + 1
		} else {
			s.sort(i+1, high)
			high = i - 1
		}
	}
}

// partition gives the place to which it has brought the middle element.
func (s sorter) partition(low, middle, high int) int {
	pivot := s.element(middle)
	s.swap(middle, high-1)
	for i, j := low, high-1; ; s.swap(i, j) {
		for i++; s.before(s.element(i), pivot); i++ {
			if i > high {
				s.fail("invalid order function for sorting")
			}
		}
		for j--; s.before(pivot, s.element(j)); j-- {
			if j < low {
				s.fail("invalid order function for sorting")
			}
		}
		if j < i {
			s.swap(high-1, i)
			return i
		}
	}
}
