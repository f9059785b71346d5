package script

import (
	"bytes"
	"crypto/fips140"
	"crypto/sha1"
	"fmt"
	"slices"
)

const (
	// maxSourceBytes is the maximum size of a script's source.
	maxSourceBytes = 64 << 10
	// maxSyntaxLevels limits how deeply blocks and expressions may nest.
	maxSyntaxLevels = 198
	// maxExpressionHeight limits the height of an expression tree, which also grows in a chain such as a + b + c.
	maxExpressionHeight = 1000
	// maxLocals limits the local variables of a function, as in Lua.
	maxLocals = 200
	// maxUpvalues limits the outer variables that a function captures, as in Lua.
	maxUpvalues = 60
	// maxListLength limits the length of an expression list, as in Lua.
	maxListLength = 248

	chunkName = "user_script"
)

// A Script is a compiled Lua script. It is safe to run concurrently.
type Script struct {
	// SHA is the hex-encoded SHA-1 of the source, which clients pass to EVALSHA.
	SHA string

	main *prototype
	// memoryBytes estimates the memory that the compiled script uses.
	memoryBytes int
}

// A prototype is the compiled code of a Lua function, shared by all its closures.
type prototype struct {
	body        statement
	parameters  []*variable
	variadic    bool
	usesVarargs bool
	// arg is the implicit variable that holds the extra arguments as a table, unless the body uses "...".
	arg      *variable
	upvalues []upvalue
	slots    int
	// depth is the stack cost that a call of this function adds to interpreter.depth.
	depth int
}

// A variable is a Lua local variable. Its frame slot holds the value, or a pointer to the value if an inner
// function captures the variable. Captures are known only once the whole block is compiled, so the compiled code
// reads the captured field at run time.
type variable struct {
	name     string
	slot     int
	captured bool
}

// declare creates a new instance of the variable in f. Existing closures keep the previous instance.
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

// An upvalue is a variable captured from an outer function. The directly enclosing function holds it either in a
// frame slot or as one of its own upvalues.
type upvalue struct {
	*variable
	// outerIndex is the index among the enclosing function's upvalues, or -1 if the variable is local to that
	// function.
	outerIndex int
}

// A scope holds the compiler's state for the function being compiled.
type scope struct {
	*prototype
	outer  *scope
	locals []*variable
	loops  int
	// firstZero is the first constant 0 or -0 in the function. Lua's constant table treats the two as equal, so all
	// later zero constants get the sign of the first.
	firstZero any
}

// A compiler parses a script and generates its code in a single pass.
type compiler struct {
	lexer
	*scope
	token token
	// lastLine is the line number of the previous token.
	lastLine int
	tokens   int
	level    int
}

func shaOf(source []byte) string {
	var sum [sha1.Size]byte
	// The Redis protocol prescribes SHA-1, as a name and not as a protection.
	fips140.WithoutEnforcement(func() { sum = sha1.Sum(source) })
	return fmt.Sprintf("%x", sum)
}

// CheckSupported returns an Error for a script that Redis may accept but this package does not support.
func CheckSupported(source []byte) error {
	switch {
	case len(source) > maxSourceBytes:
		return compileError(fmt.Sprintf("a script can have at most %d bytes; pass data as arguments", maxSourceBytes))
	case bytes.HasPrefix(source, []byte("#!")):
		return compileError("kvstore takes no first line with #!; leave it out, and use EVAL_RO for the no-writes flag")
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
			s = nil
			err = compileError(p)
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

// accept consumes the current token if it has the given kind, and reports whether it did.
func (c *compiler) accept(kind string) bool {
	if c.token.kind != kind {
		return false
	}
	c.advance()
	return true
}

func (c *compiler) expect(kind string) (text string) {
	c.checkSyntax(c.token.kind == kind, "'"+kind+"' expected")
	return c.advance().text
}

func (c *compiler) checkSyntax(ok bool, reason string) {
	if !ok {
		c.raiseSyntaxError(reason, c.token.text)
	}
}

func (c *compiler) enterSyntaxLevel() {
	c.level++
	c.depth = max(c.depth, c.level)
	c.checkSyntax(c.level <= maxSyntaxLevels, "chunk has too many syntax levels")
}

func (c *compiler) leaveSyntaxLevel() { c.level-- }

// addLocals declares local variables, which are visible to the code compiled after this call.
func (c *compiler) addLocals(names ...string) (added []*variable) {
	for _, name := range names {
		v := &variable{name: name, slot: len(c.locals)}
		c.locals = append(c.locals, v)
		added = append(added, v)
	}
	c.checkSyntax(len(c.locals) <= maxLocals, "function has too many local variables")
	c.slots = max(c.slots, len(c.locals))
	return added
}

func (c *compiler) dropLocals(kept int) { c.locals = c.locals[:kept] }

// resolveVariable returns the variable with the given name, or nil for a global. If the variable belongs to an
// outer function, it is captured and index is its upvalue index. Otherwise index is -1.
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

// compileFunction compiles a parameter list and a function body. For a method, names contains "self".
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
	c.checkSyntax(len(p.upvalues) <= maxUpvalues, "function has too many upvalues")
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
