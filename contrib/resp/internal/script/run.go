package script

import (
	"context"
	"fmt"
	"strings"
)

// These limits apply to each run of a script.
const (
	// maxSteps limits the statements and operators that a script executes. The work of library functions also
	// counts as steps.
	maxSteps = 5_000_000
	// maxBytes limits the total size of the strings, tables and functions that a script allocates, including
	// garbage.
	maxBytes = 32 << 20
	// maxDepth limits a script's stack usage. Each call counts according to the function's syntactic nesting and
	// its number of arguments and locals.
	maxDepth = 30_000
	// maxNestedCalls limits the nesting of calls made by pcall, other library functions and metamethods. It is just
	// below Redis's limit.
	maxNestedCalls = 190
	// maxResults limits the arguments plus results of a library function, as in Redis.
	maxResults = 8000

	// stepsPerCheck is the number of steps between checks of the step limit and the context.
	stepsPerCheck = 1 << 10
)

// These are the sizes charged to the memory limit. They include the values that each object keeps alive.
const (
	// objectBytes is the size of a table or function.
	objectBytes = 128
	// entryBytes is the size of a node in a table's hash part.
	entryBytes = 80
	// slotBytes is the size of a slot in a table's array part.
	slotBytes = 32
)

// A limitError stops a script that exceeds a limit or uses an unsupported feature. The script cannot catch it.
type limitError string

func (l limitError) Error() string { return string(l) }

// NewAbortError returns an error that a Command can return to stop the script as if it had exceeded a limit.
func NewAbortError(reason string) error { return limitError(reason) }

var (
	errSteps  = limitError(fmt.Sprintf("it has taken %d steps", maxSteps))
	errMemory = limitError(fmt.Sprintf("it has allocated %d MiB of strings and tables", maxBytes>>20))
)

const errDepth limitError = "stack overflow"

// A Command executes a script's redis.call and returns the reply. A non-nil error stops the script, which cannot
// catch it.
type Command func(args [][]byte) (reply any, err error)

// An interpreter holds the state of one run of a script.
type interpreter struct {
	ctx     context.Context
	command Command
	globals *table
	top     *frame
	random  uint64
	lastID  uint32

	// steps counts the work done so far, such as statements and operators executed. maxSteps limits it.
	steps int
	// bytes is the total memory allocated so far, including garbage. maxBytes limits it.
	bytes int
	// depth is the estimated stack cost of the active calls. maxDepth limits it.
	depth int
	// nested counts the active metamethod calls and calls made by library functions. maxNestedCalls limits it.
	nested int

	// nextCheckAt is the step count at which checkLimits runs next.
	nextCheckAt int
	// stopped is the error that aborted the script, if any.
	stopped error
}

// A function is a Lua function value: either a native library function, or compiled code with its captured
// variables.
type function struct {
	native func(*frame) []any
	*prototype
	cells []*any
	id    uint32
}

// A sourceRef describes how the source refers to a value, such as "local 'x'", for error messages. For a call it
// also holds the line number.
type sourceRef struct {
	kind, name string
	line       int
}

// A frame is an active function call. Argument and result slices are shared between frames and must not be
// modified.
type frame struct {
	*interpreter
	caller   *frame
	function *function
	// callSite describes the Lua expression that made this call, for error messages. It is nil for metamethod calls
	// and for calls made by a library function.
	callSite *sourceRef
	// tailCalls counts the functions in this frame that were replaced by a tail call.
	tailCalls int
	// args holds the arguments. For a Lua function it holds only the extra arguments after the named parameters.
	args    []any
	slots   []any
	line    int
	results []any
	// tailCall, if set, is the function that runs next in this frame. The results field then holds its arguments.
	tailCall *function
}

// A thrownError is the panic value of a Lua error, which pcall can catch.
type thrownError struct{ value any }

// Run runs the script and returns its reply: nil, an int64, a string, one of this package's reply types, or a []any
// of these. If the script raises an error, the reply is an Error and the script's earlier writes remain valid.
//
// A non-nil err means that a limit, ctx or command stopped the script, and the caller must discard its writes. If
// the cause was a limit or ctx, err has type Error.
func (s *Script) Run(ctx context.Context, keys, args [][]byte, command Command) (reply any, err error) {
	r := &interpreter{ctx: ctx, command: command}
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		reply = nil
		err = r.stopped
		if t, ok := p.(thrownError); ok {
			reply = failureReply(describeThrown(t.value), s.errorLocation(r))
		} else if reason, ok := err.(limitError); ok {
			err = failureReply("ERR the script was stopped and has changed nothing: "+string(reason)+";", s.errorLocation(r))
		} else if err == nil {
			// A bug in this package must not crash the process.
			err = failureReply(fmt.Sprint("ERR the script was stopped and has changed nothing: ", p, ";"), s.errorLocation(r))
		}
	}()
	r.initGlobals(keys, args)
	return r.toReply(valueOrNil(r.call(&function{prototype: s.main}), 0), 0), nil
}

// errorLocation returns the suffix of an error message, which names the script and the line at which it stopped.
func (s *Script) errorLocation(r *interpreter) string {
	for f := r.top; f != nil; f = f.caller {
		if f.line > 0 {
			return fmt.Sprintf(" script: %s, on @%s:%d.", s.SHA, chunkName, f.line)
		}
	}
	return " script: " + s.SHA
}

// describeThrown returns the message for an uncaught Lua error. It charges no steps, because the script has ended.
func describeThrown(v any) string {
	t, ok := v.(*table)
	if !ok {
		return "ERR " + truncateAtNUL(toString(v))
	}
	for _, n := range t.nodes {
		if n.key == "err" && isStringOrNumber(n.value) {
			return truncateAtNUL(toString(n.value))
		}
	}
	return "ERR unknown error"
}

// abort ends the script with an error that pcall cannot catch.
func (r *interpreter) abort(err error) {
	r.stopped = err
	panic(err)
}

// chargeSteps counts n steps towards the step limit, and periodically checks the limit and the deadline.
func (r *interpreter) chargeSteps(n int) {
	r.steps += n
	if r.steps >= r.nextCheckAt {
		r.checkLimits()
	}
}

func (r *interpreter) checkLimits() {
	switch {
	case r.steps > maxSteps:
		r.abort(errSteps)
	case r.ctx.Err() != nil:
		r.abort(limitError("it has run out of time"))
	}
	r.nextCheckAt = r.steps + stepsPerCheck
}

// chargeStepAt records the current source line and charges one step.
func (f *frame) chargeStepAt(line int) {
	f.line = line
	f.chargeSteps(1)
}

// chargeStepsForBytes charges the steps for scanning the given number of bytes.
func (r *interpreter) chargeStepsForBytes(bytes int) { r.chargeSteps(1 + bytes/64) }

// chargeMemory counts n objects of the given size towards the memory limit. Call it before allocating them.
func (r *interpreter) chargeMemory(n, size int) {
	if n > 0 && size > 0 && n > (maxBytes-r.bytes)/size {
		r.abort(errMemory)
	}
	r.bytes += max(n, 0) * size
}

// newID returns an identifier that is used instead of the memory address of a table or function.
func (r *interpreter) newID() uint32 {
	r.lastID++
	return r.lastID
}

// errorPrefix returns the "user_script:line: " prefix for an error in f, or "" if f is not a Lua function.
func (f *frame) errorPrefix() string {
	if f == nil || f.function.native != nil {
		return ""
	}
	return fmt.Sprintf("%s:%d: ", chunkName, f.line)
}

// raise throws a Lua error at the current line of the running function.
func (r *interpreter) raise(format string, args ...any) {
	r.throw(r.top.errorPrefix(), fmt.Sprintf(format, args...))
}

// raiseAtCaller throws a Lua error from a library function, and attributes it to the caller's line.
func (f *frame) raiseAtCaller(format string, args ...any) {
	f.throw(f.caller.errorPrefix(), fmt.Sprintf(format, args...))
}

func (r *interpreter) throw(position, text string) {
	r.chargeMemory(len(position)+len(text), 1)
	panic(thrownError{position + text})
}

// protectedCall calls a value and catches any Lua error, like pcall.
func (r *interpreter) protectedCall(called any, args ...any) (results []any, caught *thrownError) {
	top := r.top
	depth := r.depth
	nested := r.nested
	done := false
	defer func() {
		if done || r.stopped != nil {
			return
		}
		p := recover()
		t, ok := p.(thrownError)
		if !ok {
			panic(p)
		}
		r.top = top
		r.depth = depth
		r.nested = nested
		caught = &t
		r.chargeSteps(20)
	}()
	results = r.call(called, args...)
	done = true
	return results, nil
}

// call calls a value on behalf of a library function, or as a metamethod.
func (r *interpreter) call(called any, args ...any) []any {
	r.nested++
	if r.nested > maxNestedCalls {
		r.abort(errDepth)
	}
	results := r.callFrom(nil, called, args)
	r.nested--
	return results
}

func (r *interpreter) callFrom(from *sourceRef, called any, args []any) []any {
	next, args := r.resolveCallable(from, called, args)
	f := &frame{interpreter: r, caller: r.top, callSite: from, tailCall: next, results: args}
	depth := r.depth
	for r.top = f; f.tailCall != nil; f.tailCalls++ {
		f.function = f.tailCall
		f.args = f.results
		f.tailCall = nil
		f.results = nil
		r.chargeSteps(2 + len(f.args)/2)
		r.depth = depth + 4 + len(f.args)/8
		if r.depth > maxDepth {
			r.abort(errDepth)
		}
		if f.function.native != nil {
			f.results = f.function.native(f)
		} else {
			f.execute(f.function.prototype)
		}
	}
	r.top = f.caller
	r.depth = depth
	return f.results
}

func (f *frame) execute(p *prototype) {
	f.chargeSteps(p.slots / 8)
	f.depth += p.depth + p.slots/8
	f.slots = make([]any, p.slots)
	declareVariables(f, p.parameters, f.args)
	f.args = f.args[min(len(p.parameters), len(f.args)):]
	if p.arg != nil {
		var arg any
		if !p.usesVarargs {
			t := f.newTable(len(f.args), 1)
			f.setList(t, 0, f.args)
			f.rawSet(t, "n", float64(len(f.args)))
			arg = t
		}
		p.arg.declare(f, arg)
	}
	p.body(f)
}

// resolveCallable returns the function and arguments for calling a value. If the value is not a function, it uses
// the __call metamethod.
func (r *interpreter) resolveCallable(from *sourceRef, called any, args []any) (*function, []any) {
	if f, ok := called.(*function); ok {
		return f, args
	}
	f, ok := r.metamethod(called, "__call").(*function)
	if !ok {
		r.raiseOperandError("call", called, from)
	}
	return f, append([]any{called}, args...)
}

// valueOrNil returns values[i], or nil if i is past the end.
func valueOrNil(values []any, i int) any {
	if i < len(values) {
		return values[i]
	}
	return nil
}

// A stringBuilder builds a string and charges its size to the script's memory limit.
type stringBuilder struct {
	run *interpreter
	b   strings.Builder
}

func (b *stringBuilder) add(s string) {
	b.run.chargeMemory(len(s), 1)
	// Grow doubles the capacity, which leaves less garbage than append would.
	b.b.Grow(len(s))
	b.b.WriteString(s)
}

func (b *stringBuilder) value() string { return b.b.String() }
