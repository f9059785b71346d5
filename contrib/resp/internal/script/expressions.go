package script

import (
	"cmp"
	"math"
	"math/bits"
)

// An expression is a compiled Lua expression, with the metadata needed to compile the enclosing code.
type expression struct {
	value func(*frame) any
	// values evaluates a call or "...", which can yield any number of values. It is nil for other expressions.
	values func(*frame) []any
	height int
	// site names the expression in error messages.
	site *sourceRef

	// local is set if the expression is a local variable.
	local *variable
	// address is set if the expression is a local variable or an upvalue. It returns a pointer to the value.
	address func(*frame) *any
	// operands holds the table and the key if the expression is a table access.
	operands *[2]expression

	// callee is set if the expression is a call. It evaluates the function and the arguments.
	callee   func(*frame) (called any, args []any)
	callSite *sourceRef

	// literal is the value of the expression if it is a constant.
	literal any
	// concatEndLine is the last source line of the expression if it is a concatenation.
	concatEndLine int
	// endsInFirstZero is set if the expression ends in the function's first constant 0 or -0, which determines the
	// sign of all later zero constants. See scope.firstZero and asCondition.
	endsInFirstZero bool
}

// currentValueOr returns an operand's value at the time when its operator is applied. Lua reads a local variable
// only then, so a + f() sees a value that f assigns to a. If the operand is not a local variable, v is nil and the
// result is the value that was evaluated earlier.
func (v *variable) currentValueOr(f *frame, earlier any) any {
	if v == nil {
		return earlier
	}
	return *v.address(f)
}

func constant(v any) expression {
	return expression{value: func(*frame) any { return v }, literal: v}
}

// newCompoundExpression returns an expression with the given subexpressions, and enforces the nesting limit.
func (c *compiler) newCompoundExpression(value func(*frame) any, parts ...expression) expression {
	e := expression{value: value}
	for _, part := range parts {
		e.height = max(e.height, part.height+1)
	}
	c.checkSyntax(e.height <= maxExpressionHeight, "expression has too many syntax levels")
	c.depth = max(c.depth, c.level+e.height)
	return e
}

// unifySignOfZeroConstant mimics Lua's constant table, in which 0 and -0 share one entry per function. Call it once e
// can no longer be folded into a larger constant.
func (c *compiler) unifySignOfZeroConstant(e expression) expression {
	if e.literal != 0.0 {
		return e
	}
	if c.firstZero == nil {
		c.firstZero = e.literal
		e.endsInFirstZero = true
		return e
	}
	return constant(c.firstZero)
}

// asCondition records that e is used only for its truth value. In Lua, the first 0 or -0 in a function's constant
// table determines the sign of all its zero constants. A zero that is used as a condition never enters that table,
// so asCondition removes it from c.firstZero.
func (c *compiler) asCondition(e expression) expression {
	if e.endsInFirstZero {
		c.firstZero = nil
	}
	return e
}

func (c *compiler) compileExpression() expression {
	return c.unifySignOfZeroConstant(c.compileSubexpression(0))
}

func (c *compiler) compileExpressionList() (all []expression) {
	for more := true; more; more = c.accept(",") {
		all = append(all, c.compileExpression())
		// The list's earlier values stay on the stack while this expression is evaluated. Count every eight values
		// as one more level of nesting.
		all[len(all)-1].height += len(all) / 8
	}
	c.checkSyntax(len(all) <= maxListLength, "function or expression too complex")
	c.newCompoundExpression(nil, all...)
	return all
}

// listEvaluator returns a function that evaluates an expression list. Only the last expression can yield multiple
// values.
func listEvaluator(list []expression) func(*frame) []any {
	var single []func(*frame) any
	var last func(*frame) []any
	for i, e := range list {
		if i == len(list)-1 && e.values != nil {
			last = e.values
		} else {
			single = append(single, e.value)
		}
	}
	if single == nil && last != nil {
		return last
	}
	return func(f *frame) []any {
		f.chargeSteps(len(single) / 2)
		all := make([]any, len(single))
		for i, value := range single {
			all[i] = value(f)
		}
		if last != nil {
			all = append(all, last(f)...)
		}
		return all
	}
}

// priorities holds the left and right precedence of each binary operator.
var priorities = map[string][2]int{
	"or": {1, 1}, "and": {2, 2}, "<": {3, 3}, ">": {3, 3}, "<=": {3, 3}, ">=": {3, 3}, "==": {3, 3}, "~=": {3, 3},
	"..": {5, 4}, "+": {6, 6}, "-": {6, 6}, "*": {7, 7}, "/": {7, 7}, "%": {7, 7}, "^": {10, 9},
}

const unaryPriority = 8

// compileSubexpression compiles an expression up to the first operator whose precedence does not exceed limit.
func (c *compiler) compileSubexpression(limit int) (e expression) {
	c.enterSyntaxLevel()
	defer c.leaveSyntaxLevel()
	if op := c.token.kind; op == "not" || op == "-" || op == "#" {
		c.advance()
		e = c.compileUnary(op, c.compileSubexpression(unaryPriority))
	} else {
		e = c.compileSimpleExpression()
	}
	for priorities[c.token.kind][0] > limit {
		switch op := c.advance().kind; op {
		case "..":
			e = c.compileConcatenation(c.unifySignOfZeroConstant(e))
		case "and", "or":
			e = c.compileLogical(op, e)
		default:
			if arithmetic[op] == nil {
				e = c.unifySignOfZeroConstant(e)
			}
			e = c.compileBinary(op, e, c.compileSubexpression(priorities[op][1]))
		}
	}
	return e
}

func (c *compiler) compileUnary(op string, e expression) expression {
	if n, ok := e.literal.(float64); ok && op == "-" {
		return constant(-n)
	}
	if op == "not" {
		e = c.asCondition(e)
	}
	operand := e.value
	from := e.site
	line := c.lastLine
	return c.newCompoundExpression(func(f *frame) any {
		v := operand(f)
		f.chargeStepAt(line)
		switch op {
		case "-":
			return f.applyArithmetic(negation, v, v, from, from)
		case "#":
			return f.length(v, from)
		}
		return !isTruthy(v)
	}, e)
}

func (c *compiler) compileLogical(op string, a expression) expression {
	decisive := op == "or"
	if decisive {
		a = c.unifySignOfZeroConstant(a)
	} else {
		a = c.asCondition(a)
	}
	b := c.unifySignOfZeroConstant(c.compileSubexpression(priorities[op][1]))
	left := a.value
	right := b.value
	e := c.newCompoundExpression(func(f *frame) any {
		f.chargeSteps(1)
		if v := left(f); isTruthy(v) == decisive {
			return v
		}
		return right(f)
	}, a, b)
	e.endsInFirstZero = b.endsInFirstZero
	return e
}

func (c *compiler) compileBinary(op string, a, b expression) expression {
	apply := comparisons[op]
	aSite := a.site
	bSite := b.site
	if o := arithmetic[op]; o != nil {
		x, xIsNumber := a.literal.(float64)
		y, yIsNumber := b.literal.(float64)
		// Fold constants. Like Lua, leave division by zero and NaN results to run time.
		if xIsNumber && yIsNumber && !(y == 0 && op == "/") {
			if n := o.apply(x, y); !math.IsNaN(n) {
				return constant(n)
			}
		}
		apply = func(r *interpreter, x, y any) any { return r.applyArithmetic(o, x, y, aSite, bSite) }
	}
	return c.newBinaryExpression(a, b, apply)
}

// newBinaryExpression returns an expression that evaluates a and b and passes their values to apply.
func (c *compiler) newBinaryExpression(a, b expression, apply func(r *interpreter, x, y any) any) expression {
	// Intern the right operand first, as Lua does. If the operands are 0 and -0, the one that is interned first
	// determines the sign of both.
	right := c.unifySignOfZeroConstant(b).value
	left := c.unifySignOfZeroConstant(a).value
	local := a.local
	line := c.lastLine
	return c.newCompoundExpression(func(f *frame) any {
		x := left(f)
		y := right(f)
		f.chargeStepAt(line)
		return apply(f.interpreter, local.currentValueOr(f, x), y)
	}, a, b)
}

// compileConcatenation compiles a whole chain of ".." operators, so that it builds no intermediate strings.
func (c *compiler) compileConcatenation(first expression) expression {
	parts := []expression{first}
	sites := []*sourceRef{first.site}
	for more := true; more; more = c.accept("..") {
		e := c.unifySignOfZeroConstant(c.compileSubexpression(priorities[".."][0]))
		e.values = nil
		e.height += len(parts) / 8
		parts = append(parts, e)
		sites = append(sites, e.site)
	}
	c.checkSyntax(c.level+len(parts) <= maxSyntaxLevels, "chunk has too many syntax levels")
	// Lua treats a .. (b .. c) as one operation, and reports errors at the line of the inner concatenation.
	values := listEvaluator(parts)
	line := cmp.Or(parts[len(parts)-1].concatEndLine, c.lastLine)
	e := c.newCompoundExpression(func(f *frame) any {
		all := values(f)
		f.chargeStepAt(line)
		return f.concatenate(all, sites)
	}, parts...)
	e.concatEndLine = line
	return e
}

func (c *compiler) compileSimpleExpression() expression {
	switch c.token.kind {
	case numberToken:
		n, ok := parseNumber(c.token.text)
		c.checkSyntax(ok, "malformed number")
		c.advance()
		return constant(n)
	case stringToken:
		return constant(c.advance().text)
	case "true", "false":
		return constant(c.advance().kind == "true")
	case "nil":
		c.advance()
		return constant(nil)
	case "...":
		c.checkSyntax(c.variadic, "cannot use '...' outside a vararg function")
		c.advance()
		c.usesVarargs = true
		return expression{value: func(f *frame) any { return valueOrNil(f.args, 0) }, values: func(f *frame) []any {
			f.chargeSteps(len(f.args))
			return f.args
		}}
	case "{":
		return c.compileTableConstructor()
	case "function":
		c.advance()
		return c.compileFunction()
	}
	return c.compileSuffixedExpression()
}

// compileSuffixedExpression compiles a name or parenthesized expression, followed by any field accesses and calls.
func (c *compiler) compileSuffixedExpression() (e expression) {
	if c.accept("(") {
		e = c.compileSubexpression(0)
		e.values = nil
		e.callee = nil
		e.address = nil
		e.operands = nil
		c.expect(")")
	} else {
		c.checkSyntax(c.token.kind == nameToken, "unexpected symbol")
		e = c.compileVariable(c.advance().text)
	}
	for {
		switch {
		case c.accept("."):
			e = c.compileFieldAccess(e)
		case c.accept("["):
			key := c.compileExpression()
			c.expect("]")
			e = c.compileIndex(e, key)
		case c.accept(":"):
			e = c.compileCall(e, c.expect(nameToken))
		case c.token.kind == "(", c.token.kind == "{", c.token.kind == stringToken:
			e = c.compileCall(e, "")
		default:
			return e
		}
	}
}

func (c *compiler) compileVariable(name string) expression {
	v, index := c.resolveVariable(name)
	switch {
	case v == nil:
		e := c.compileIndex(expression{value: func(f *frame) any { return f.globals }}, constant(name))
		e.site.kind = "global"
		return e
	case index < 0:
		return expression{value: func(f *frame) any { return *v.address(f) }, address: v.address, local: v,
			site: &sourceRef{kind: "local", name: name}}
	}
	address := func(f *frame) *any { return f.function.cells[index] }
	return expression{value: func(f *frame) any { return *address(f) }, address: address, site: &sourceRef{kind: "upvalue", name: name}}
}

func (c *compiler) compileFieldAccess(object expression) expression {
	return c.compileIndex(object, constant(c.expect(nameToken)))
}

func (c *compiler) compileIndex(object, key expression) expression {
	from := object.site
	e := c.newBinaryExpression(object, key, func(r *interpreter, t, k any) any { return r.index(t, k, from) })
	object.operands, key.operands = nil, nil
	e.operands = &[2]expression{object, key}
	e.site = &sourceRef{kind: "field", name: "?"}
	if name, ok := key.literal.(string); ok {
		e.site.name = truncateAtNUL(name)
	}
	return e
}

// compileCall compiles a call of e, or of e's method if method is not empty.
func (c *compiler) compileCall(e expression, method string) expression {
	from := &sourceRef{kind: "method", name: method, line: c.token.line}
	var list []expression
	if c.token.kind == "{" || c.token.kind == stringToken {
		list = []expression{c.compileSimpleExpression()}
	} else {
		c.checkSyntax(c.token.line == c.lastLine, "ambiguous syntax (function call x new statement)")
		c.expect("(")
		if c.token.kind != ")" {
			list = c.compileExpressionList()
		}
		c.expect(")")
	}
	if method == "" {
		from.kind = ""
		if e.site != nil {
			from.kind = e.site.kind
			from.name = e.site.name
		}
	}
	first := e.value
	firstSite := e.site
	arguments := listEvaluator(list)
	key := any(method)
	callee := func(f *frame) (called any, args []any) {
		called = first(f)
		if method == "" {
			args = arguments(f)
		} else {
			f.chargeStepAt(from.line)
			self := called
			called = f.index(self, key, firstSite)
			args = append([]any{self}, arguments(f)...)
		}
		f.line = from.line
		return called, args
	}
	values := func(f *frame) []any {
		called, args := callee(f)
		return f.callFrom(from, called, args)
	}
	e.height += 2
	made := c.newCompoundExpression(func(f *frame) any { return valueOrNil(values(f), 0) }, append(list, e)...)
	made.values = values
	made.callee = callee
	made.callSite = from
	return made
}

// constructorBatchSize is the number of list elements that Lua stores at once in a table constructor. It determines
// which value wins when a list element and an explicit field have the same key.
const constructorBatchSize = 50

func (c *compiler) compileTableConstructor() expression {
	type item struct {
		key, value func(*frame) any
		// local is set if the key is a local variable.
		local *variable
		line  int
	}
	var items []item
	var parts []expression
	var rest func(*frame) []any
	elements := 0
	c.expect("{")
	for more := true; more && c.token.kind != "}"; more = c.accept(",") || c.accept(";") {
		var key expression
		if c.atFieldName() {
			key = constant(c.advance().text)
			c.expect("=")
		} else if c.accept("[") {
			key = c.compileExpression()
			c.expect("]")
			c.expect("=")
		}
		e := c.compileExpression()
		e.height += 3
		items = append(items, item{key.value, e.value, key.local, c.lastLine})
		parts = append(parts, key, e)
		rest = nil
		if key.value == nil {
			elements++
			rest = e.values
		}
	}
	c.expect("}")
	if rest != nil {
		items = items[:len(items)-1]
		elements--
	}
	return c.newCompoundExpression(func(f *frame) any {
		t := f.newTable(roundUpTableSize(elements), roundUpTableSize(len(items)-elements))
		batch := make([]any, 0, min(elements, constructorBatchSize))
		stored := 0
		for _, it := range items {
			if it.key == nil {
				batch = append(batch, it.value(f))
			} else {
				key := it.key(f)
				value := it.value(f)
				f.line = it.line
				f.rawSet(t, it.local.currentValueOr(f, key), value)
			}
			if len(batch) == constructorBatchSize {
				f.setList(t, stored, batch)
				batch = batch[:0]
				stored += constructorBatchSize
			}
		}
		if rest != nil {
			batch = append(batch, rest(f)...)
		}
		f.setList(t, stored, batch)
		return t
	}, parts...)
}

// atFieldName reports whether the next tokens are a name and "=". As a side effect, it sets the name's line number
// to that of the following token, so that line numbers in errors match Lua's.
func (c *compiler) atFieldName() bool {
	if c.token.kind != nameToken {
		return false
	}
	ahead := c.lexer
	next := ahead.nextToken()
	c.token.line = next.line
	return next.kind == "="
}

// roundUpTableSize rounds n up to four significant bits, the precision with which Lua stores the sizes of a table
// constructor.
func roundUpTableSize(n int) int {
	unit := 1 << max(bits.Len(uint(n))-4, 0)
	return (n + unit - 1) / unit * unit
}
