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
	// maxNested bounds the calls within each other that pcall, other functions of the library and
	// metatables make. It is just below the bound of Redis.
	maxNested = 190
	// maxResults bounds the arguments and results of a function of the library, as in Redis.
	maxResults = 8000

	// stepsPerLook is how often a run looks at its context.
	stepsPerLook = 1 << 10
)

// What things take, with the values that they keep alive.
const (
	objectBytes = 128 // a table or a function
	entryBytes  = 80  // a place among the keys of a table
	slotBytes   = 32  // a place in its array
)

// A limit says why a script cannot go on. It stops the script, which cannot catch it.
type limit string

func (l limit) Error() string { return string(l) }

// Stop gives the error with which a Command stops the script as a limit does.
func Stop(why string) error { return limit(why) }

var (
	errSteps  = limit(fmt.Sprintf("it has taken %d steps", maxSteps))
	errMemory = limit(fmt.Sprintf("it has made %d MiB of strings and tables", maxBytes>>20))
)

const errDepth limit = "stack overflow"

// A Command carries out what a script asks for with redis.call, and gives a reply. Its error stops
// the script, which cannot catch it.
type Command func(args [][]byte) (reply any, err error)

// A run is a script that is running.
type run struct {
	ctx     context.Context
	command Command
	globals *table
	top     *frame
	random  uint64
	lastID  uint32

	steps, nextLook, bytes, depth, nested int
	stopped                               error
}

// A function is one of the library, or code with the variables that it shares.
type function struct {
	native func(*frame) []any
	*prototype
	cells []*any
	id    uint32
}

// A site is how the script names a value, which errors repeat. That of a call has its line.
type site struct {
	kind, name string
	line       int
}

// A frame is a call that has not returned. Lists of arguments and results are shared, and never changed.
type frame struct {
	*run
	caller   *frame
	function *function
	from     *site // is nil if the library or a metatable has made the call
	replaced int   // counts the callers that have left by a tail call
	args     []any // of a script's function, only those behind its parameters
	slots    []any
	line     int
	results  []any
	tailCall *function // is to be called with results
}

// thrown is what an error of Lua panics with.
type thrown struct{ value any }

// Run runs the script and gives its reply: nil, an int64, a string, one of this package's types for
// replies, or a []any of those. A script that fails has an Error as its reply, and what it has done
// until then stands.
//
// An error means that it was stopped, by a limit, by ctx or by command. The caller then drops what it
// has done. That of a limit or of ctx is an Error.
func (s *Script) Run(ctx context.Context, keys, args [][]byte, command Command) (reply any, err error) {
	r := &run{ctx: ctx, command: command}
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		reply = nil
		err = r.stopped
		if t, ok := p.(thrown); ok {
			reply = failure(describeThrown(t.value), s.place(r))
		} else if why, ok := err.(limit); ok {
			err = failure("ERR the script was stopped and has changed nothing: "+string(why)+";", s.place(r))
		} else if err == nil { // a fault of this package must not end the process
			err = failure(fmt.Sprint("ERR the script was stopped and has changed nothing: ", p, ";"), s.place(r))
		}
	}()
	r.open(keys, args)
	return r.toReply(nth(r.call(&function{prototype: s.main}), 0), 0), nil
}

// place names the script and the line at which it has ended.
func (s *Script) place(r *run) string {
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
		return "ERR " + cString(display(v))
	}
	for _, n := range t.nodes {
		if n.key == "err" && isText(n.value) {
			return cString(display(n.value))
		}
	}
	return "ERR unknown error"
}

// stop ends the script.
func (r *run) stop(err error) {
	r.stopped = err
	panic(err)
}

// work counts n steps.
func (r *run) work(n int) {
	r.steps += n
	if r.steps >= r.nextLook {
		r.look()
	}
}

func (r *run) look() {
	switch {
	case r.steps > maxSteps:
		r.stop(errSteps)
	case r.ctx.Err() != nil:
		r.stop(limit("it has run out of time"))
	}
	r.nextLook = r.steps + stepsPerLook
}

// step counts an operator on a line.
func (f *frame) step(line int) {
	f.line = line
	f.work(1)
}

// scan counts a pass over so many bytes.
func (r *run) scan(bytes int) { r.work(1 + bytes/64) }

// pay must precede the allocation of n things of a size.
func (r *run) pay(n, size int) {
	if n > 0 && size > 0 && n > (maxBytes-r.bytes)/size {
		r.stop(errMemory)
	}
	r.bytes += max(n, 0) * size
}

// newID gives what stands for the address of a table or function.
func (r *run) newID() uint32 {
	r.lastID++
	return r.lastID
}

// position begins the text of an error in f.
func (f *frame) position() string {
	if f == nil || f.function.native != nil {
		return ""
	}
	return fmt.Sprintf("%s:%d: ", chunkName, f.line)
}

// raise throws an error of the function that is running.
func (r *run) raise(format string, args ...any) {
	r.throw(r.top.position(), fmt.Sprintf(format, args...))
}

// fail throws an error of a function of the library, for which its caller is to blame.
func (f *frame) fail(format string, args ...any) {
	f.throw(f.caller.position(), fmt.Sprintf(format, args...))
}

func (r *run) throw(position, text string) {
	r.pay(len(position)+len(text), 1)
	panic(thrown{position + text})
}

// try is call, and catches an error.
func (r *run) try(called any, args ...any) (results []any, caught *thrown) {
	top := r.top
	depth := r.depth
	nested := r.nested
	done := false
	defer func() {
		if done || r.stopped != nil {
			return
		}
		p := recover()
		t, ok := p.(thrown)
		if !ok {
			panic(p)
		}
		r.top = top
		r.depth = depth
		r.nested = nested
		caught = &t
		r.work(20)
	}()
	results = r.call(called, args...)
	done = true
	return results, nil
}

// call calls a value for the library or a metatable.
func (r *run) call(called any, args ...any) []any {
	r.nested++
	if r.nested > maxNested {
		r.stop(errDepth)
	}
	results := r.callFrom(nil, called, args)
	r.nested--
	return results
}

func (r *run) callFrom(from *site, called any, args []any) []any {
	next, args := r.callable(from, called, args)
	f := &frame{run: r, caller: r.top, from: from, tailCall: next, results: args}
	depth := r.depth
	for r.top = f; f.tailCall != nil; f.replaced++ {
		f.function = f.tailCall
		f.args = f.results
		f.tailCall = nil
		f.results = nil
		r.work(2 + len(f.args)/2)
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
	f.work(p.slots / 8)
	f.depth += p.depth + p.slots/8
	f.slots = make([]any, p.slots)
	declareAll(f, p.parameters, f.args)
	f.args = f.args[min(len(p.parameters), len(f.args)):]
	if p.arg != nil {
		var arg any
		if !p.usesDots {
			t := f.newTable(len(f.args), 1)
			f.setList(t, 0, f.args)
			f.set(t, "n", float64(len(f.args)))
			arg = t
		}
		p.arg.declare(f, arg)
	}
	p.body(f)
}

// callable gives the function that a call of a value runs, and its arguments.
func (r *run) callable(from *site, called any, args []any) (*function, []any) {
	if f, ok := called.(*function); ok {
		return f, args
	}
	f, ok := r.event(called, "__call").(*function)
	if !ok {
		r.wrongOperand("call", called, from)
	}
	return f, append([]any{called}, args...)
}

// nth gives nil beyond the end of a list.
func nth(values []any, i int) any {
	if i < len(values) {
		return values[i]
	}
	return nil
}

// A builder makes a string, and pays for it.
type builder struct {
	run *run
	b   strings.Builder
}

func (b *builder) add(s string) {
	b.run.pay(len(s), 1)
	b.b.Grow(len(s)) // which doubles, and so leaves less garbage
	b.b.WriteString(s)
}

func (b *builder) value() string { return b.b.String() }
