package resp

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
)

const (
	// maxQueued bounds the commands of one connection that are carried out together.
	maxQueued = 256
	// maxParallel bounds the calls of the node that they make at a time.
	maxParallel = 16
	// maxFetched bounds the values that are read at once, and targetFetchBytes is the aim for their size.
	maxFetched, targetFetchBytes = 64, 256 << 10
)

// A pipeline holds the commands for single keys that have arrived together. Those for one key
// take effect in their order, those for different keys side by side. Any other command waits for
// all before it, and runs alone.
type pipeline struct {
	queue   []*request
	fetches int // commands in queue whose reply has a value
	window  fetchWindow
}

// A fetchWindow says how many values to read at once. Their size is not known beforehand, so it
// begins with one and widens while they are small.
type fetchWindow int

func (w fetchWindow) size() int { return max(int(w), 1) }

// adapt adapts the window to n values of so many bytes together.
func (w *fetchWindow) adapt(n, bytes int) {
	*w = fetchWindow(min(w.size()+3*n, maxFetched, n*targetFetchBytes/max(bytes, 1)))
}

// dispatch queues a command or carries it out.
func (c *conn) dispatch(r *request) {
	c.server.budget.setWaitingForClient(&c.share, false)
	r.err = r.prepare()
	if c.tx.open && (r.err != nil || !r.cmd.hasFlag(flagUnqueued)) { // MULTI has emptied the queue
		if r.err == nil {
			r.err = r.enqueue()
		}
		c.tx.aborted = c.tx.aborted || r.err != nil
		c.finishRequests(r)
		return
	}
	if r.err == nil && r.hasOneKey() {
		c.queue = append(c.queue, r)
		if r.cmd.hasFlag(flagFetches) {
			c.fetches++
		}
		if len(c.queue) == maxQueued || c.fetches >= c.window.size() {
			c.drainQueue()
		}
		return
	}
	c.drainQueue()
	if r.err == nil && !c.ended {
		c.runAlone(r)
	}
	c.tx.noteOutcome(r)
	c.finishRequests(r)
	if c.quitting {
		c.closeGracefully()
	}
}

// runAlone carries out a command that does not wait in the pipeline.
func (c *conn) runAlone(r *request) {
	if r.cmd.takesKeys() {
		c.server.coalescer.beginCommands(c.server.node)
		defer c.server.coalescer.endCommands()
	}
	r.execute((*request).runWithinBudget)
}

// hasOneKey reports whether a command may wait in the pipeline.
func (r *request) hasOneKey() bool {
	return r.cmd.hasFlag(flagOneKey) || (r.cmd.runCombined != nil && r.key != "" && (len(r.args) == 2 || r.cmd.hasFlag(flagScript)))
}

// prepare finds the command and its key, and says why it must not run.
func (r *request) prepare() error {
	err := r.findCommand()
	if err == nil && r.tx.open && !r.cmd.hasFlag(flagUnqueued) {
		err = r.checkNestable()
	}
	switch {
	case !r.isAuthenticated() && (r.cmd == nil || r.cmd.class != classOpen):
		return errNoAuth
	case err != nil:
		return err
	}
	keys := r.keys()
	if len(keys) > 0 {
		r.key = string(keys[0])
	}
	if err := r.authorize(); err != nil {
		return err
	}
	if l := r.server.members.latest.Load(); len(keys) > 0 && l.shouldRedirect() {
		return r.movedError(l)
	}
	if r.cmd.hasFlag(flagScript) && !r.tx.open {
		return r.findScript()
	}
	return nil
}

// findCommand sets r.cmd, and checks the number of its arguments.
func (r *request) findCommand() error {
	r.cmd = lookUpCommand(r.args[0])
	switch {
	case r.cmd == nil:
		return unknownCommandError(r.upperArg(0))
	case len(r.args) != r.cmd.arity && (r.cmd.arity > 0 || len(r.args) < -r.cmd.arity):
		return r.wrongArity()
	case r.cmd.name == "set" && r.hasOption("NX", "XX", "GET"):
		r.cmd = conditionalSet
	}
	return nil
}

// drainQueue carries out the queue.
func (c *conn) drainQueue() {
	queue := c.queue
	if len(queue) == 0 {
		return
	}
	c.server.coalescer.beginCommands(c.server.node)
	switch {
	case len(queue) == 1:
		runInOrder(queue)
	case queue[0].cmd.runBatch != nil && countLeadingSameCommand(queue) == len(queue) && runBatch(queue):
	default:
		lanes := groupByKey(queue)
		inParallel(len(lanes), func(i int) { runInOrder(lanes[i]) })
	}
	c.server.coalescer.endCommands()
	if c.fetches > 0 {
		bytes := 0
		for _, r := range queue {
			bytes += r.replyBytes()
		}
		c.window.adapt(c.fetches, bytes)
		if bytes <= maxWriteBytes {
			c.out = slices.Grow(c.out, bytes)
		}
	}
	c.finishRequests(queue...)
	clear(queue)
	c.queue = queue[:0]
	c.fetches = 0
}

// finishRequests moves the replies to the output.
func (c *conn) finishRequests(done ...*request) {
	c.server.commands.Add(int64(len(done)))
	for _, r := range done {
		c.appendReply(r)
		r.free()
	}
	if len(c.out) >= flushBytes {
		c.flush()
	}
}

func (c *conn) appendReply(r *request) {
	switch {
	case r.err == nil:
		c.noteReply(r, "")
		for i := range r.parts {
			c.appendPart(r, r.parts[i])
			r.parts[i] = nil
		}
		c.appendPart(r, r.reply)
	case r.typeByteSent:
		c.ended = true // no error can follow that byte
	default:
		failure := r.errorReply()
		c.server.failures.Add(1)
		c.noteReply(r, failure)
		c.out = redcon.AppendError(c.out, string(failure))
	}
	c.replies.bytes -= r.reservedBytes
}

// appendPart moves a part of a reply to the output. If it is large it takes the place of that.
func (c *conn) appendPart(r *request, part []byte) {
	if r.typeByteSent {
		part = part[1:]
		r.typeByteSent = false
	}
	if len(c.out)+len(part) > maxWriteBytes {
		c.flush()
	}
	moved := min(len(part), r.reservedBytes)
	r.reservedBytes = r.reservedBytes - moved
	c.replies.bytes = c.replies.bytes - moved
	if len(part) > maxWriteBytes {
		c.out = part
	} else {
		c.out = append(c.out, part...)
	}
}

// execute gives one request its reply or its error.
func (r *request) execute(run func(*request) error) {
	r.err = r.beginCommand()
	if r.err == nil {
		r.err = run(r)
	}
	r.endCommand(r.err != nil)
}

// runBatch carries out requests with one call, in the time of the first, or reports that it cannot.
func runBatch(rs []*request) bool {
	done := rs[0].beginCommand() == nil && rs[0].cmd.runBatch(rs)
	rs[0].endCommand(slices.ContainsFunc(rs, func(r *request) bool { return r.err != nil }))
	return done
}

// runInOrder carries out requests for one key.
func runInOrder(lane []*request) {
	for n := 0; len(lane) > 0; lane = lane[n:] {
		if lane[0].cmd.runCombined != nil {
			n = countLeadingSameCommand(lane)
			runInKeyQueue(lane[:n])
		} else {
			n = 1
			lane[0].execute((*request).runWithinBudget)
		}
	}
}

// runInKeyQueue carries out requests that have one key and one command. All get the time of the first.
func runInKeyQueue(rs []*request) {
	first := rs[0]
	err := first.beginCommand()
	for _, r := range rs {
		r.ctx = first.ctx
		r.err = err
	}
	if err == nil {
		first.server.keyQueues.runInTurn(rs)
	}
	first.endCommand(rs[len(rs)-1].err != nil)
}

// countLeadingSameCommand counts the requests at the beginning that have the same command.
func countLeadingSameCommand(rs []*request) (n int) {
	for n < len(rs) && rs[n].cmd == rs[0].cmd {
		n++
	}
	return n
}

func groupByKey(rs []*request) (lanes [][]*request) {
	index := make(map[string]int, len(rs))
	for _, r := range rs {
		i, known := index[r.key]
		if !known {
			i = len(lanes)
			index[r.key] = len(lanes)
			lanes = append(lanes, nil)
		}
		lanes[i] = append(lanes[i], r)
	}
	return lanes
}

// inParallel calls do with 0 to n-1, and waits for all.
func inParallel(n int, do func(i int)) {
	var taken atomic.Int64
	work := func() {
		for i := int(taken.Add(1)); i <= n; i = int(taken.Add(1)) {
			do(i - 1)
		}
	}
	var others sync.WaitGroup
	for range min(n, maxParallel) - 1 {
		others.Go(work)
	}
	work()
	others.Wait()
}

// writeEach makes the n writes of one command. It begins no more after one has failed.
func writeEach(n int, write func(i int) error) error {
	var failed atomic.Pointer[error]
	var touched atomic.Bool
	inParallel(n, func(i int) {
		if failed.Load() != nil {
			return
		}
		err := write(i)
		if err != nil {
			failed.Store(&err)
		}
		if kvstore.OutcomeOf(err) != kvstore.NotApplied {
			touched.Store(true)
		}
	})
	switch err := failed.Load(); {
	case err == nil:
		return nil
	case touched.Load():
		return withUnknownOutcome(*err)
	default:
		return *err
	}
}
