package script

import "slices"

// A statement is compiled code, which tells how to go on.
type statement func(*frame) flow

type flow int

const (
	onward flow = iota
	broke
	returned
)

// afterLoop is the flow behind a loop whose body has ended it.
func (how flow) afterLoop() flow {
	if how == broke {
		return onward
	}
	return how
}

func (c *compiler) atBlockEnd() bool {
	return slices.Contains([]string{"end", "else", "elseif", "until", endToken}, c.token.kind)
}

func (c *compiler) block() statement {
	defer c.dropLocals(len(c.locals))
	return c.statements()
}

// statements compiles a block, and leaves its variables visible.
func (c *compiler) statements() statement {
	c.enter()
	defer c.leave()
	var all []statement
	for last := false; !last && !c.atBlockEnd(); c.accept(";") {
		last = c.token.kind == "return" || c.token.kind == "break"
		all = append(all, c.statement())
	}
	return func(f *frame) flow {
		f.work(1)
		for _, s := range all {
			f.work(1)
			if how := s(f); how != onward {
				return how
			}
		}
		return onward
	}
}

func (c *compiler) statement() statement {
	switch {
	case c.accept("if"):
		return c.conditional()
	case c.accept("while"):
		return c.whileLoop()
	case c.accept("repeat"):
		return c.repeatLoop()
	case c.accept("for"):
		return c.forLoop()
	case c.accept("do"):
		body := c.block()
		c.expect("end")
		return body
	case c.accept("function"):
		return c.namedFunction()
	case c.accept("local"):
		return c.declaration()
	case c.accept("return"):
		return c.returning()
	case c.accept("break"):
		c.require(c.loops > 0, "no loop to break")
		return func(*frame) flow { return broke }
	}
	e := c.suffixed()
	if call := e.values; call != nil {
		return func(f *frame) flow {
			call(f)
			return onward
		}
	}
	targets := []expression{e}
	for c.accept(",") {
		targets = append(targets, c.suffixed())
	}
	c.expect("=")
	return c.assignment(targets, c.list())
}

func (c *compiler) conditional() statement {
	var conditions []func(*frame) any
	var bodies []statement
	for more := true; more; more = c.accept("elseif") {
		conditions = append(conditions, c.tested(c.expression()).value)
		c.expect("then")
		bodies = append(bodies, c.block())
	}
	if c.accept("else") {
		conditions, bodies = append(conditions, constant(true).value), append(bodies, c.block())
	}
	c.expect("end")
	return func(f *frame) flow {
		for i, condition := range conditions {
			f.work(1)
			if isTrue(condition(f)) {
				return bodies[i](f)
			}
		}
		return onward
	}
}

func (c *compiler) loopBody() statement {
	c.expect("do")
	c.loops++
	body := c.block()
	c.loops--
	c.expect("end")
	return body
}

func (c *compiler) whileLoop() statement {
	condition := c.tested(c.expression()).value
	body := c.loopBody()
	return func(f *frame) flow {
		for isTrue(condition(f)) {
			if how := body(f); how != onward {
				return how.afterLoop()
			}
		}
		return onward
	}
}

func (c *compiler) repeatLoop() statement {
	defer c.dropLocals(len(c.locals))
	c.loops++
	body := c.statements()
	c.loops--
	c.expect("until")
	condition := c.tested(c.expression()).value
	return func(f *frame) flow {
		for {
			if how := body(f); how != onward || isTrue(condition(f)) {
				return how.afterLoop()
			}
		}
	}
}

func (c *compiler) names() (all []string) {
	for more := true; more; more = c.accept(",") {
		all = append(all, c.expect(nameToken))
	}
	return all
}

func (c *compiler) forLoop() statement {
	defer c.dropLocals(len(c.locals))
	names := c.names()
	if len(names) == 1 && c.accept("=") {
		return c.countingLoop(names[0])
	}
	c.expect("in")
	from := &site{kind: "local", name: "(for generator)", line: c.token.line}
	start := valuesOf(c.list())
	variables := c.addLocals(names...)
	body := c.loopBody()
	return func(f *frame) flow {
		given := start(f)
		called := nth(given, 0)
		state := nth(given, 1)
		control := nth(given, 2)
		for {
			f.line = from.line
			iterator, args := f.callable(nil, called, []any{state, control})
			values := f.callFrom(from, iterator, args)
			control = nth(values, 0)
			if control == nil {
				return onward
			}
			declareAll(f, variables, values)
			if how := body(f); how != onward {
				return how.afterLoop()
			}
		}
	}
}

func (c *compiler) countingLoop(name string) statement {
	bounds := c.list()
	c.require(len(bounds) == 2 || len(bounds) == 3, "'for' takes two or three values")
	bounds = append(bounds, constant(1.0))
	line, counter := c.token.line, c.addLocals(name)[0]
	body := c.loopBody()
	return func(f *frame) flow {
		var numbers [3]float64
		for i, v := range [3]any{bounds[0].value(f), bounds[1].value(f), bounds[2].value(f)} {
			n, ok := f.toNumber(v)
			if !ok {
				f.line = line
				f.raise("'for' %s must be a number", [...]string{"initial value", "limit", "step"}[i])
			}
			numbers[i] = n
		}
		limit := numbers[1]
		step := numbers[2]
		// Lua begins one step before the first value, which may round it.
		for i := numbers[0] - step + step; (step > 0 && i <= limit) || (!(step > 0) && limit <= i); i += step {
			counter.declare(f, i)
			if how := body(f); how != onward {
				return how.afterLoop()
			}
		}
		return onward
	}
}

func (c *compiler) namedFunction() statement {
	target := c.named(c.expect(nameToken))
	for c.accept(".") {
		target = c.field(target)
	}
	if c.accept(":") {
		return c.assignment([]expression{c.field(target)}, []expression{c.function("self")})
	}
	return c.assignment([]expression{target}, []expression{c.function()})
}

func (c *compiler) declaration() statement {
	if c.accept("function") {
		v := c.addLocals(c.expect(nameToken))[0]
		function := c.function().value
		return func(f *frame) flow {
			v.declare(f, nil)
			*v.place(f) = function(f)
			return onward
		}
	}
	names := c.names()
	var list []expression
	if c.accept("=") {
		list = c.list()
	}
	values := valuesOf(list)
	variables := c.addLocals(names...)
	return func(f *frame) flow {
		declareAll(f, variables, values(f))
		return onward
	}
}

func declareAll(f *frame, variables []*variable, values []any) {
	f.work(len(variables) / 4)
	for i, v := range variables {
		v.declare(f, nth(values, i))
	}
}

func (c *compiler) returning() statement {
	var list []expression
	if !c.atBlockEnd() && c.token.kind != ";" {
		list = c.list()
	}
	if len(list) == 1 && list[0].callee != nil {
		callee := list[0].callee
		from := list[0].from
		return func(f *frame) flow {
			called, args := callee(f)
			if next, args := f.callable(from, called, args); next.native == nil {
				f.tailCall = next
				f.results = args
			} else {
				f.results = f.callFrom(from, next, args)
			}
			return returned
		}
	}
	values := valuesOf(list)
	return func(f *frame) flow {
		f.results = values(f)
		return returned
	}
}

// assignment works out the tables and keys on the left, then the values, and assigns from right to left.
// A table or key in a local variable is read only then, unless the statement has changed it by that time.
func (c *compiler) assignment(targets, list []expression) statement {
	c.require(len(targets) <= maxLevels, "too many variables in assignment")
	c.depth = max(c.depth, c.level+len(targets))
	var operands []expression // has the table and the key of each target
	for i, t := range targets {
		c.require(t.place != nil || t.operands != nil, "syntax error")
		if t.operands == nil {
			t.operands = &[2]expression{constant(nil), constant(nil)}
		}
		for _, o := range t.operands {
			if slices.ContainsFunc(targets[i:], func(later expression) bool { return later.local == o.local }) {
				o.local = nil
			}
			operands = append(operands, o)
		}
	}
	values := valuesOf(list)
	line := c.lastLine
	return func(f *frame) flow {
		f.work(len(targets) - 1)
		early := make([]any, 0, 4)
		for i := range operands {
			early = append(early, operands[i].value(f))
		}
		all := values(f)
		if len(all) > len(targets) { // the rest must not stay in memory while a metatable's function runs
			all = slices.Clone(all[:len(targets)])
		}
		f.line = line
		for i := len(targets) - 1; i >= 0; i-- {
			if place := targets[i].place; place != nil {
				*place(f) = nth(all, i)
			} else {
				object := &operands[2*i]
				key := &operands[2*i+1]
				f.assign(object.local.latest(f, early[2*i]), key.local.latest(f, early[2*i+1]), nth(all, i), object.site)
			}
		}
		return onward
	}
}
