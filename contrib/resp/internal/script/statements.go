package script

import "slices"

// A statement is a compiled Lua statement. Its result says where execution continues.
type statement func(*frame) controlFlow

type controlFlow int

const (
	flowNext controlFlow = iota
	flowBreak
	flowReturn
)

// afterLoop returns the control flow after a loop has ended. The loop consumes a break, but propagates a return.
func (flow controlFlow) afterLoop() controlFlow {
	if flow == flowBreak {
		return flowNext
	}
	return flow
}

func (c *compiler) atBlockEnd() bool {
	return slices.Contains([]string{"end", "else", "elseif", "until", endToken}, c.token.kind)
}

func (c *compiler) compileBlock() statement {
	defer c.dropLocals(len(c.locals))
	return c.compileStatements()
}

// compileStatements compiles a block but leaves its local variables in scope.
func (c *compiler) compileStatements() statement {
	c.enterSyntaxLevel()
	defer c.leaveSyntaxLevel()
	var all []statement
	for last := false; !last && !c.atBlockEnd(); c.accept(";") {
		last = c.token.kind == "return" || c.token.kind == "break"
		all = append(all, c.compileStatement())
	}
	return func(f *frame) controlFlow {
		f.chargeSteps(1)
		for _, s := range all {
			f.chargeSteps(1)
			if flow := s(f); flow != flowNext {
				return flow
			}
		}
		return flowNext
	}
}

func (c *compiler) compileStatement() statement {
	switch {
	case c.accept("if"):
		return c.compileIf()
	case c.accept("while"):
		return c.compileWhile()
	case c.accept("repeat"):
		return c.compileRepeat()
	case c.accept("for"):
		return c.compileFor()
	case c.accept("do"):
		body := c.compileBlock()
		c.expect("end")
		return body
	case c.accept("function"):
		return c.compileFunctionStatement()
	case c.accept("local"):
		return c.compileLocal()
	case c.accept("return"):
		return c.compileReturn()
	case c.accept("break"):
		c.checkSyntax(c.loops > 0, "no loop to break")
		return func(*frame) controlFlow { return flowBreak }
	}
	e := c.compileSuffixedExpression()
	if call := e.values; call != nil {
		return func(f *frame) controlFlow {
			call(f)
			return flowNext
		}
	}
	targets := []expression{e}
	for c.accept(",") {
		targets = append(targets, c.compileSuffixedExpression())
	}
	c.expect("=")
	return c.compileAssignment(targets, c.compileExpressionList())
}

func (c *compiler) compileIf() statement {
	var conditions []func(*frame) any
	var bodies []statement
	for more := true; more; more = c.accept("elseif") {
		conditions = append(conditions, c.asCondition(c.compileExpression()).value)
		c.expect("then")
		bodies = append(bodies, c.compileBlock())
	}
	if c.accept("else") {
		conditions = append(conditions, constant(true).value)
		bodies = append(bodies, c.compileBlock())
	}
	c.expect("end")
	return func(f *frame) controlFlow {
		for i, condition := range conditions {
			f.chargeSteps(1)
			if isTruthy(condition(f)) {
				return bodies[i](f)
			}
		}
		return flowNext
	}
}

func (c *compiler) compileLoopBody() statement {
	c.expect("do")
	c.loops++
	body := c.compileBlock()
	c.loops--
	c.expect("end")
	return body
}

func (c *compiler) compileWhile() statement {
	condition := c.asCondition(c.compileExpression()).value
	body := c.compileLoopBody()
	return func(f *frame) controlFlow {
		for isTruthy(condition(f)) {
			if flow := body(f); flow != flowNext {
				return flow.afterLoop()
			}
		}
		return flowNext
	}
}

func (c *compiler) compileRepeat() statement {
	defer c.dropLocals(len(c.locals))
	c.loops++
	body := c.compileStatements()
	c.loops--
	c.expect("until")
	condition := c.asCondition(c.compileExpression()).value
	return func(f *frame) controlFlow {
		for {
			if flow := body(f); flow != flowNext || isTruthy(condition(f)) {
				return flow.afterLoop()
			}
		}
	}
}

func (c *compiler) parseNames() (all []string) {
	for more := true; more; more = c.accept(",") {
		all = append(all, c.expect(nameToken))
	}
	return all
}

func (c *compiler) compileFor() statement {
	defer c.dropLocals(len(c.locals))
	names := c.parseNames()
	if len(names) == 1 && c.accept("=") {
		return c.compileNumericFor(names[0])
	}
	c.expect("in")
	from := &sourceRef{kind: "local", name: "(for generator)", line: c.token.line}
	start := listEvaluator(c.compileExpressionList())
	variables := c.addLocals(names...)
	body := c.compileLoopBody()
	return func(f *frame) controlFlow {
		given := start(f)
		called := valueOrNil(given, 0)
		state := valueOrNil(given, 1)
		control := valueOrNil(given, 2)
		for {
			f.line = from.line
			iterator, args := f.resolveCallable(nil, called, []any{state, control})
			values := f.callFrom(from, iterator, args)
			control = valueOrNil(values, 0)
			if control == nil {
				return flowNext
			}
			declareVariables(f, variables, values)
			if flow := body(f); flow != flowNext {
				return flow.afterLoop()
			}
		}
	}
}

func (c *compiler) compileNumericFor(name string) statement {
	bounds := c.compileExpressionList()
	c.checkSyntax(len(bounds) == 2 || len(bounds) == 3, "'for' takes two or three values")
	bounds = append(bounds, constant(1.0))
	line := c.token.line
	counter := c.addLocals(name)[0]
	body := c.compileLoopBody()
	return func(f *frame) controlFlow {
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
		// Lua subtracts the step from the initial value and adds it again, which may round the value.
		for i := numbers[0] - step + step; (step > 0 && i <= limit) || (!(step > 0) && limit <= i); i += step {
			counter.declare(f, i)
			if flow := body(f); flow != flowNext {
				return flow.afterLoop()
			}
		}
		return flowNext
	}
}

func (c *compiler) compileFunctionStatement() statement {
	target := c.compileVariable(c.expect(nameToken))
	for c.accept(".") {
		target = c.compileFieldAccess(target)
	}
	if c.accept(":") {
		return c.compileAssignment([]expression{c.compileFieldAccess(target)}, []expression{c.compileFunction("self")})
	}
	return c.compileAssignment([]expression{target}, []expression{c.compileFunction()})
}

func (c *compiler) compileLocal() statement {
	if c.accept("function") {
		v := c.addLocals(c.expect(nameToken))[0]
		function := c.compileFunction().value
		return func(f *frame) controlFlow {
			v.declare(f, nil)
			*v.address(f) = function(f)
			return flowNext
		}
	}
	names := c.parseNames()
	var list []expression
	if c.accept("=") {
		list = c.compileExpressionList()
	}
	values := listEvaluator(list)
	variables := c.addLocals(names...)
	return func(f *frame) controlFlow {
		declareVariables(f, variables, values(f))
		return flowNext
	}
}

func declareVariables(f *frame, variables []*variable, values []any) {
	f.chargeSteps(len(variables) / 4)
	for i, v := range variables {
		v.declare(f, valueOrNil(values, i))
	}
}

func (c *compiler) compileReturn() statement {
	var list []expression
	if !c.atBlockEnd() && c.token.kind != ";" {
		list = c.compileExpressionList()
	}
	if len(list) == 1 && list[0].callee != nil {
		callee := list[0].callee
		from := list[0].callSite
		return func(f *frame) controlFlow {
			called, args := callee(f)
			if next, args := f.resolveCallable(from, called, args); next.native == nil {
				f.tailCall = next
				f.results = args
			} else {
				f.results = f.callFrom(from, next, args)
			}
			return flowReturn
		}
	}
	values := listEvaluator(list)
	return func(f *frame) controlFlow {
		f.results = values(f)
		return flowReturn
	}
}

// compileAssignment compiles an assignment. The compiled code evaluates the tables and keys on the left, then the
// values, and assigns from right to left.
//
// In a target t[k], a t or k that is a local variable is read again just before the store. The exception is a
// variable that is itself a target further right: "t[i], i = x, y" uses the old i.
func (c *compiler) compileAssignment(targets, list []expression) statement {
	c.checkSyntax(len(targets) <= maxSyntaxLevels, "too many variables in assignment")
	c.depth = max(c.depth, c.level+len(targets))
	// operands holds the table and the key of each target.
	var operands []expression
	for i, t := range targets {
		c.checkSyntax(t.address != nil || t.operands != nil, "syntax error")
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
	values := listEvaluator(list)
	line := c.lastLine
	return func(f *frame) controlFlow {
		f.chargeSteps(len(targets) - 1)
		early := make([]any, 0, 4)
		for i := range operands {
			early = append(early, operands[i].value(f))
		}
		all := values(f)
		if len(all) > len(targets) {
			// Drop the surplus values, so that they do not stay in memory while a metamethod runs.
			all = slices.Clone(all[:len(targets)])
		}
		f.line = line
		for i := len(targets) - 1; i >= 0; i-- {
			if address := targets[i].address; address != nil {
				*address(f) = valueOrNil(all, i)
			} else {
				object := &operands[2*i]
				key := &operands[2*i+1]
				f.assign(object.local.currentValueOr(f, early[2*i]), key.local.currentValueOr(f, early[2*i+1]), valueOrNil(all, i),
					object.site)
			}
		}
		return flowNext
	}
}
