package script

import (
	"context"
	"fmt"
	"strings"
)

// Limits of one run.
const (
	// maxSteps counts statements and operators, and the work of library functions in the same coin.
	maxSteps = 5_000_000
	// maxBytes bounds the strings, tables and functions that are made, also those that have become garbage.
	maxBytes = 32 << 20
	// maxDepth bounds the stack. A call counts the levels of its function's syntax, and its values.
	maxDepth = 30_000
	// maxNestedCalls bounds the calls within each other that pcall, other functions of the library and
	// metatables make. It is just below the bound of Redis.
	maxNestedCalls = 190
	// maxResults bounds the arguments and results of a function of the library, as in Redis.
	maxResults = 8000

	// stepsPerCheck is how often a run looks at its context.
	stepsPerCheck = 1 << 10
)

// What things take, with the values that they keep alive.
const (
	objectBytes = 128 // a table or a function
	entryBytes  = 80  // a place among the keys of a table
	slotBytes   = 32  // a place in its array
)

// A limitError says why a script cannot go on. It stops the script, which cannot catch it.
type limitError string

func (l limitError) Error() string { return string(l) }

// Stop gives the error with which a Command stops the script as a limit does.
func Stop(reason string) error { return limitError(reason) }

var (
	errSteps  = limitError(fmt.Sprintf("it has taken %d steps", maxSteps))
	errMemory = limitError(fmt.Sprintf("it has made %d MiB of strings and tables", maxBytes>>20))
)

const errDepth limitError = "stack overflow"

// A Command carries out what a script asks for with redis.call, and gives a reply. Its error stops
// the script, which cannot catch it.
type Command func(args [][]byte) (reply any, err error)

// A interpreter is a script that is running.
type interpreter struct {
	ctx     context.Context
	command Command
	globals *table
	top     *frame
	random  uint64
	lastID  uint32

	steps, nextCheckAt, bytes, depth, nested int
	stopped                                  error
}

// A function is one of the library, or code with the variables that it shares.
type function struct {
	native func(*frame) []any
	*prototype
	cells []*any
	id    uint32
}

// A sourceRef is how the script names a value, which errors repeat. That of a call has its line.
type sourceRef struct {
	kind, name string
	line       int
}

// A frame is a call that has not returned. Lists of arguments and results are shared, and never changed.
type frame struct {
	*interpreter
	caller    *frame
	function  *function
	callSite  *sourceRef // is nil if the library or a metatable has made the call
	tailCalls int        // counts the callers that have left by a tail call
	args      []any      // of a script's function, only those behind its parameters
	slots     []any
	line      int
	results   []any
	tailCall  *function // is to be called with results
}

// thrownError is what an error of Lua panics with.
type thrownError struct{ value any }

// Run runs the script and gives its reply: nil, an int64, a string, one of this package's types for
// replies, or a []any of those. A script that fails has an Error as its reply, and what it has done
// until then stands.
//
// An error means that it was stopped, by a limit, by ctx or by command. The caller then drops what it
// has done. That of a limit or of ctx is an Error.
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
		} else if err == nil { // a fault of this package must not end the process
			err = failureReply(fmt.Sprint("ERR the script was stopped and has changed nothing: ", p, ";"), s.errorLocation(r))
		}
	}()
	r.initGlobals(keys, args)
	return r.toReply(valueOrNil(r.call(&function{prototype: s.main}), 0), 0), nil
}

// errorLocation names the script and the line at which it has ended.
func (s *Script) errorLocation(r *interpreter) string {
	for f := r.top; f != nil; f = f.caller {
		if f.line > 0 {
			return fmt.Sprintf(" script: %s, on @%s:%d.", s.SHA, chunkName, f.line)
		}
	}
	return " script: " + s.SHA
}

// describeThrown counts no steps, since the run is over.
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

// stop ends the script.
func (r *interpreter) stop(err error) {
	r.stopped = err
	panic(err)
}

// chargeSteps counts n steps.
func (r *interpreter) chargeSteps(n int) {
	r.steps += n
	if r.steps >= r.nextCheckAt {
		r.checkLimits()
	}
}

func (r *interpreter) checkLimits() {
	switch {
	case r.steps > maxSteps:
		r.stop(errSteps)
	case r.ctx.Err() != nil:
		r.stop(limitError("it has run out of time"))
	}
	r.nextCheckAt = r.steps + stepsPerCheck
}

// chargeStepAt counts an operator on a line.
func (f *frame) chargeStepAt(line int) {
	f.line = line
	f.chargeSteps(1)
}

// chargeScan counts a pass over so many bytes.
func (r *interpreter) chargeScan(bytes int) { r.chargeSteps(1 + bytes/64) }

// chargeMemory must precede the allocation of n things of a size.
func (r *interpreter) chargeMemory(n, size int) {
	if n > 0 && size > 0 && n > (maxBytes-r.bytes)/size {
		r.stop(errMemory)
	}
	r.bytes += max(n, 0) * size
}

// newID gives what stands for the address of a table or function.
func (r *interpreter) newID() uint32 {
	r.lastID++
	return r.lastID
}

// errorPrefix begins the text of an error in f.
func (f *frame) errorPrefix() string {
	if f == nil || f.function.native != nil {
		return ""
	}
	return fmt.Sprintf("%s:%d: ", chunkName, f.line)
}

// raise throws an error of the function that is running.
func (r *interpreter) raise(format string, args ...any) {
	r.throw(r.top.errorPrefix(), fmt.Sprintf(format, args...))
}

// raiseAtCaller throws an error of a function of the library, for which its caller is to blame.
func (f *frame) raiseAtCaller(format string, args ...any) {
	f.throw(f.caller.errorPrefix(), fmt.Sprintf(format, args...))
}

func (r *interpreter) throw(position, text string) {
	r.chargeMemory(len(position)+len(text), 1)
	panic(thrownError{position + text})
}

// protectedCall is call, and catches an error.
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

// call calls a value for the library or a metatable.
func (r *interpreter) call(called any, args ...any) []any {
	r.nested++
	if r.nested > maxNestedCalls {
		r.stop(errDepth)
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
			r.stop(errDepth)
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
	declareAll(f, p.parameters, f.args)
	f.args = f.args[min(len(p.parameters), len(f.args)):]
	if p.arg != nil {
		var arg any
		if !p.usesVarargs {
			t := f.newTable(len(f.args), 1)
			f.setList(t, 0, f.args)
			f.set(t, "n", float64(len(f.args)))
			arg = t
		}
		p.arg.declare(f, arg)
	}
	p.body(f)
}

// resolveCallable gives the function that a call of a value runs, and its arguments.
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

// valueOrNil gives nil beyond the end of a list.
func valueOrNil(values []any, i int) any {
	if i < len(values) {
		return values[i]
	}
	return nil
}

// A stringBuilder makes a string, and pays for it.
type stringBuilder struct {
	run *interpreter
	b   strings.Builder
}

func (b *stringBuilder) add(s string) {
	b.run.chargeMemory(len(s), 1)
	b.b.Grow(len(s)) // which doubles, and so leaves less garbage
	b.b.WriteString(s)
}

func (b *stringBuilder) value() string { return b.b.String() }
