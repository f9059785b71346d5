package script

import (
	"bytes"
	"crypto/sha1"
	"fmt"
	"slices"
)

const (
	// maxSourceBytes bounds a script.
	maxSourceBytes = 64 << 10
	// maxSyntaxLevels bounds the nesting of its syntax, and maxExpressionHeight that of the operators in an expression,
	// where a + b + c counts too.
	maxSyntaxLevels, maxExpressionHeight = 198, 1000
	// These bound the variables of a function, those that it uses of outer ones, and a list of
	// expressions, as in Lua.
	maxLocals, maxUpvalues, maxListLength = 200, 60, 248

	chunkName = "user_script"
)

// A Script is compiled, and may run any number of times at once.
type Script struct {
	// SHA is the name by which clients call it.
	SHA string

	main        *prototype
	memoryBytes int // about what it keeps in memory
}

// A prototype is the code of a function.
type prototype struct {
	body        statement
	parameters  []*variable
	variadic    bool
	usesVarargs bool
	arg         *variable // has the further arguments as a table, unless the body uses "..."
	upvalues    []upvalue
	slots       int
	depth       int // is what a call adds to run.depth
}

// A variable is a local one. Its slot in the frame has its value or, if an inner function shares it, an
// *any. That is known only when its block has been compiled, so the code asks when it runs.
type variable struct {
	name     string
	slot     int
	captured bool
}

// declare begins a new life of the variable.
func (v *variable) declare(f *frame, value any) {
	if v.captured {
		cell := value
		f.slots[v.slot] = &cell
	} else {
		f.slots[v.slot] = value
	}
}

func (v *variable) address(f *frame) *any {
	if v.captured {
		return f.slots[v.slot].(*any)
	}
	return &f.slots[v.slot]
}

// An upvalue is a variable of an outer function. The function just outside has it in a slot, or else
// among its own upvalues.
type upvalue struct {
	*variable
	outerIndex int // is -1 for a slot
}

// A scope is a function while it is compiled.
type scope struct {
	*prototype
	outer     *scope
	locals    []*variable
	loops     int
	firstZero any // is the first constant that is 0 or -0, which Lua then takes for both
}

// A compiler parses a script and makes its code in the same pass.
type compiler struct {
	lexer
	*scope
	token    token
	lastLine int // of the token before
	tokens   int
	level    int
}

func shaOf(source []byte) string { return fmt.Sprintf("%x", sha1.Sum(source)) }

// CheckSupported refuses a source that Redis may compile, but this package does not. Its error is an Error.
func CheckSupported(source []byte) error {
	switch {
	case len(source) > maxSourceBytes:
		return compileError(fmt.Sprintf("a script has at most %d bytes; pass data as arguments", maxSourceBytes))
	case bytes.HasPrefix(source, []byte("#!")):
		return compileError("kvstore takes no first line with #!; leave it out, and use EVAL_RO for the flag no-writes")
	}
	return nil
}

func compileError(reason any) error {
	return failureReply(fmt.Sprint("ERR Error compiling script (new function): ", reason), "")
}

func compile(source []byte) (s *Script, err error) {
	if err := CheckSupported(source); err != nil {
		return nil, err
	}
	defer func() {
		if p := recover(); p != nil {
			s, err = nil, compileError(p)
		}
	}()
	c := compiler{lexer: lexer{string(source), 1}, scope: &scope{prototype: &prototype{variadic: true}}}
	c.advance()
	c.body = c.compileBlock()
	c.expect(endToken)
	return &Script{SHA: shaOf(source), main: c.prototype, memoryBytes: 4096 + 16*len(source) + 128*c.tokens}, nil
}

func (c *compiler) advance() (passed token) {
	passed = c.token
	c.lastLine = c.token.line
	c.token = c.nextToken()
	c.tokens++
	return passed
}

// accept passes over the token if it is of a kind.
func (c *compiler) accept(kind string) bool {
	if c.token.kind != kind {
		return false
	}
	c.advance()
	return true
}

func (c *compiler) expect(kind string) (text string) {
	c.require(c.token.kind == kind, "'"+kind+"' expected")
	return c.advance().text
}

func (c *compiler) require(ok bool, reason string) {
	if !ok {
		c.raiseSyntaxError(reason, c.token.text)
	}
}

func (c *compiler) enterLevel() {
	c.level++
	c.depth = max(c.depth, c.level)
	c.require(c.level <= maxSyntaxLevels, "chunk has too many syntax levels")
}

func (c *compiler) leaveLevel() { c.level-- }

// addLocals makes variables visible from here on.
func (c *compiler) addLocals(names ...string) (added []*variable) {
	for _, name := range names {
		v := &variable{name: name, slot: len(c.locals)}
		c.locals = append(c.locals, v)
		added = append(added, v)
	}
	c.require(len(c.locals) <= maxLocals, "function has too many local variables")
	c.slots = max(c.slots, len(c.locals))
	return added
}

func (c *compiler) dropLocals(kept int) { c.locals = c.locals[:kept] }

// resolveVariable gives the variable of a name, or nil for a global. If it belongs to an outer function, index is
// its place among the upvalues, and otherwise -1.
func (s *scope) resolveVariable(name string) (v *variable, index int) {
	if s == nil {
		return nil, -1
	}
	for _, v := range slices.Backward(s.locals) {
		if v.name == name {
			return v, -1
		}
	}
	v, outer := s.outer.resolveVariable(name)
	if v == nil {
		return nil, -1
	}
	v.captured = true
	if !slices.Contains(s.upvalues, upvalue{v, outer}) {
		s.upvalues = append(s.upvalues, upvalue{v, outer})
	}
	return v, slices.Index(s.upvalues, upvalue{v, outer})
}

// compileFunction compiles parameters and a body. names has self for a method.
func (c *compiler) compileFunction(names ...string) expression {
	p := &prototype{}
	c.scope = &scope{prototype: p, outer: c.scope}
	c.expect("(")
	for more := c.token.kind != ")"; more; more = !p.variadic && c.accept(",") {
		p.variadic = c.accept("...")
		if !p.variadic {
			names = append(names, c.expect(nameToken))
		}
	}
	c.expect(")")
	p.parameters = c.addLocals(names...)
	if p.variadic {
		p.arg = c.addLocals("arg")[0]
	}
	p.body = c.compileBlock()
	c.require(len(p.upvalues) <= maxUpvalues, "function has too many upvalues")
	c.expect("end")
	c.scope = c.outer
	return expression{value: func(f *frame) any {
		f.chargeSteps(1 + len(p.upvalues))
		f.chargeMemory(1, objectBytes+slotBytes*len(p.upvalues))
		made := &function{prototype: p, cells: make([]*any, len(p.upvalues)), id: f.newID()}
		for i, u := range p.upvalues {
			if u.outerIndex < 0 {
				made.cells[i] = u.address(f)
			} else {
				made.cells[i] = f.function.cells[u.outerIndex]
			}
		}
		return made
	}}
}
