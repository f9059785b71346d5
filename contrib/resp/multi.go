package resp

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
)

// A transaction holds a connection's WATCH and MULTI state.
type transaction struct {
	watched *watchedKey
	// watchFailed is set if the last WATCH could not read its key. EXEC must then abort, because a pipelining
	// client sends EXEC before it sees the error.
	watchFailed bool
	open        bool
	queued      [][][]byte
	// bytes is the memory used by the queued commands.
	bytes int
	// aborted is set if a command could not be queued, which makes EXEC fail.
	aborted bool
}

// A watchedKey is the state of a key at the time of WATCH. It includes the expiry, because Touch changes the expiry
// without changing the version.
type watchedKey struct {
	key     string
	version kvstore.Version
	exists  bool
	expires time.Time
}

func (w *watchedKey) isUnchanged(v value) bool {
	return v.exists() == w.exists && v.keyVersion.Equal(w.version) && (!w.exists || v.Expires.Equal(w.expires))
}

// watchesUnchanged reports whether r's client is preparing a transaction on r's key, and v is still the value that it has
// watched. A command that changes nothing must then write nothing, because the new version would abort the transaction.
func (r *request) watchesUnchanged(v *value) bool {
	w := r.tx.watched
	return w != nil && !r.tx.open && w.key == r.key && w.isUnchanged(*v)
}

// anyWatchesUnchanged reports whether watchesUnchanged holds for one of the requests that share a write.
func anyWatchesUnchanged(rs []*request, v *value) bool {
	return slices.ContainsFunc(rs, func(r *request) bool { return r.watchesUnchanged(v) })
}

func watch(r *request) error {
	if r.tx.open {
		return errorf("WATCH inside MULTI is not allowed")
	}
	for _, key := range r.keys() {
		if string(key) != r.key || (r.tx.watched != nil && r.tx.watched.key != r.key) {
			return errCrossSlot
		}
	}
	if r.tx.watched == nil {
		v, err := r.loadValue(r.key, kvstore.Strong)
		if err != nil {
			return err
		}
		r.tx.watched = &watchedKey{r.key, v.keyVersion, v.exists(), v.Expires}
	}
	return r.answer(statusOK)
}

func unwatch(r *request) error {
	if r.pending == nil {
		r.tx.watched = nil
		r.tx.watchFailed = false
	}
	return r.answer(statusOK)
}

// readLevel returns the consistency level for read-only commands. After WATCH, reads must be at least as recent as
// the watched version, or a transaction based on a stale value could succeed.
func (c *conn) readLevel() kvstore.Consistency {
	if c.tx.watched != nil {
		return kvstore.Strong
	}
	return c.server.opts.Read
}

func multi(r *request) error {
	if r.tx.open {
		return errorf("MULTI calls can not be nested")
	}
	r.tx.open = true
	return r.answer(statusOK)
}

// queueInTransaction adds a command to the open MULTI transaction.
func (r *request) queueInTransaction() error {
	size := 0
	for _, arg := range r.args {
		size += len(arg) + entryBytes
	}
	if r.tx.bytes+size > clientLimits.bytes {
		return errorf("a transaction can have at most %d bytes", clientLimits.bytes)
	}
	reserve := func() bool { return r.server.budget.tryReserve(&r.share, r.memoryUsage()+size) }
	if !r.waitForMemory(time.Now().Add(r.server.timeout), reserve) {
		return replyError(codeRejected + " there is not enough memory for the transaction now; send all of it again")
	}
	args := make([][]byte, len(r.args))
	for i, arg := range r.args {
		args[i] = bytes.Clone(arg)
	}
	r.tx.queued = append(r.tx.queued, args)
	r.tx.bytes += size
	return r.answer(status("QUEUED"))
}

func discard(r *request) error {
	if !r.tx.open {
		return errorf("DISCARD without MULTI")
	}
	r.tx = transaction{}
	return r.answer(statusOK)
}

func execCommand(r *request) error {
	switch {
	case !r.tx.open:
		return errorf("EXEC without MULTI")
	case r.tx.aborted:
		return replyError("EXECABORT Transaction discarded because of previous errors.")
	case r.tx.watched != nil:
		r.key = r.tx.watched.key
		if err := r.checkAccess(classRead, r.key); err != nil { // The grants may have changed since WATCH.
			return err
		}
	}
	return runAtomic(r)
}

// updateAfterCommand ends the transaction if r is an EXEC, and updates watchFailed if r is a WATCH. It ignores
// other commands. It is also called for a command that failed before it could run.
func (t *transaction) updateAfterCommand(r *request) {
	switch _, refused := errors.AsType[replyError](r.err); {
	case r.cmd == nil:
	case r.cmd.name == "exec" && t.open:
		*t = transaction{}
	case r.cmd.name == "watch" && !refused:
		t.watchFailed = r.err != nil
	}
}

// runTransaction runs the commands queued since MULTI. If the watched key has changed, it replies with a null instead.
func runTransaction(r *request) error {
	if w := r.tx.watched; r.tx.watchFailed || (w != nil && (r.pending.changed || !w.isUnchanged(r.pending.value))) {
		if r.resp3 {
			return r.answer(nil)
		}
		r.reply = redcon.AppendArray(r.reply, -1)
		return nil
	}
	defer r.halveTimeout()()
	r.reply = redcon.AppendArray(r.reply, len(r.tx.queued))
	for _, args := range r.tx.queued {
		inner, err := r.runNested(args)
		if r.ctx.Err() != nil {
			return errorf("the transaction has run out of time, and has changed nothing")
		}
		if err != nil {
			return err
		}
		reply := inner.encodedReply()
		r.growReply(len(reply))
		r.reply = append(r.reply, reply...)
		if r.replyBytes() > maxReplyBytes {
			return errorf("the reply would be larger than %d bytes, so the transaction has changed nothing", maxReplyBytes)
		}
		if err := r.reserveReplyMemory(r.replyBytes()); err != nil {
			return err
		}
	}
	return nil
}
