package resp

import (
	"cmp"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
)

func get(r *request) error {
	v, err := r.loadValue(r.key, r.readLevel())
	if err != nil {
		return err
	}
	return r.appendStringReply(&v)
}

func (r *request) appendStringReply(v *value) error {
	text, err := v.text()
	if err == nil {
		err = r.reserveReplyMemory(len(text))
	}
	if err == nil {
		r.appendBulk(text)
	}
	return err
}

// tryRunGetsAsBatch executes several GETs with one GetMany. It does not wait for memory. If memory is short, it returns
// false and the caller reads the keys one by one.
func tryRunGetsAsBatch(rs []*request) bool {
	first := rs[0]
	keys, keyIndexes := distinctKeys(rs)
	claim := first.readMemoryReservation()
	claim.Hurry(true)
	items, err := first.server.db.GetMany(claim, keys, first.readLevel())
	fits := !claim.Short()
	failures := splitBatchError(len(keys), err)
	for i := 0; i < len(rs) && fits; i++ {
		r := rs[i]
		index := keyIndexes[i]
		r.err = failures[index]
		if r.err == nil {
			v := valueOf(items[index])
			r.err = r.appendStringReply(&v)
		}
		fits = r.err != errNoReplyMemory
	}
	if !fits {
		for _, r := range rs {
			r.dropReply()
			r.err = nil
			r.hasCalledNode = true
		}
	}
	return fits
}

// distinctKeys returns the requests' keys without duplicates, and the index of each request's key in that list.
// GetMany would read a repeated key several times concurrently, so a later GET could return an older value than an
// earlier GET.
func distinctKeys(rs []*request) (keys []string, keyIndexes []int) {
	keys = make([]string, 0, len(rs))
	keyIndexes = make([]int, len(rs))
	indexOf := make(map[string]int, len(rs))
	for i, r := range rs {
		index, known := indexOf[r.key]
		if !known {
			index = len(keys)
			indexOf[r.key] = index
			keys = append(keys, r.key)
		}
		keyIndexes[i] = index
	}
	return keys, keyIndexes
}

func strlen(r *request) error {
	v, err := r.loadValue(r.key, r.readLevel())
	text, typeErr := v.text()
	return cmp.Or(err, typeErr, r.answer(len(text)))
}

func getrange(r *request) error {
	first, firstErr := parseInt(r.args[2])
	last, lastErr := parseInt(r.args[3])
	if err := cmp.Or(firstErr, lastErr); err != nil {
		return err
	}
	v, err := r.loadValue(r.key, r.readLevel())
	text, typeErr := v.text()
	if err = cmp.Or(err, typeErr); err != nil {
		return err
	}
	n := int64(len(text))
	offset := func(i int64) int64 {
		if i < 0 {
			return max(n+i, 0)
		}
		return i
	}
	from := offset(first)
	to := min(offset(last), n-1)
	if from > to || (last < first && first < 0) {
		return r.answer("")
	}
	return r.answer(text[from : to+1])
}

func mget(r *request) error {
	r.reply = redcon.AppendArray(r.reply, len(r.args)-1)
	return r.forEachValue(r.stringArgsFrom(1), '*', func(v value) error {
		text, err := v.text()
		if err != nil && err != kvstore.ErrWrongType {
			// MGET returns a null for a value of the wrong type, so only other errors fail the command.
			return err
		}
		err = r.reserveMultiKeyReplyMemory(r.replyBytes() + len(text))
		if err == nil {
			r.appendBulk(text)
		}
		return err
	})
}

// setCommandArgs holds the parsed arguments of SET, SETEX or PSETEX.
type setCommandArgs struct {
	data    []byte
	expires time.Time
	// These fields record which SET options were given.
	keepTTL, nx, xx, get bool
}

var commandExpiryFormats = map[string]expiryFormat{"SETEX": seconds, "PSETEX": millis}
var optionExpiryFormats = map[string]expiryFormat{"EX": seconds, "PX": millis, "EXAT": unixSeconds, "PXAT": unixMillis}

func (r *request) parseSetArgs() (a setCommandArgs, err error) {
	if r.cmd.name != "set" {
		a.data = r.args[3]
		a.expires, err = commandExpiryFormats[r.upperArg(0)].parse(r, 2, 1)
		return a, cmp.Or(err, rejectCRDTEncoding(a.data))
	}
	a.data = r.args[2]
	var unit expiryFormat
	timeAt := 0
	for i := 3; i < len(r.args); i++ {
		option := r.upperArg(i)
		switch format, isTime := optionExpiryFormats[option]; {
		case option == "NX" && !a.xx:
			a.nx = true
		case option == "XX" && !a.nx:
			a.xx = true
		case option == "GET":
			a.get = true
		case option == "KEEPTTL" && timeAt == 0:
			a.keepTTL = true
		case isTime && !a.keepTTL && (timeAt == 0 || format == unit) && i+1 < len(r.args):
			i++
			unit = format
			timeAt = i
		default:
			return a, errSyntax
		}
	}
	if timeAt > 0 {
		a.expires, err = unit.parse(r, timeAt, 1)
	}
	return a, cmp.Or(err, rejectCRDTEncoding(a.data))
}

// rejectCRDTEncoding rejects a string that is also a valid CRDT encoding, because it would not be read back as written.
func rejectCRDTEncoding(data []byte) error {
	if v := valueOf(kvstore.Item{Value: data}); v.state.Kind() != 0 {
		return errorf("the value is kvstore's encoding of a %v, and would be read as one; prefix it with any byte", v.state.Kind())
	}
	return nil
}

func set(r *request) error {
	a, err := r.parseSetArgs()
	if err != nil {
		return err
	}
	return cmp.Or(r.applySet(a), r.answer(statusOK))
}

func (r *request) applySet(a setCommandArgs) error {
	if a.keepTTL || r.pending != nil {
		done, err := r.tryUpdateAtomically(r.key, func(pending *pendingValue) error {
			if a.keepTTL {
				a.expires = pending.expiry()
			}
			pending.put(a.data, a.expires)
			return nil
		})
		if done {
			return err
		}
	}
	var replaces []kvstore.PutOption
	if a.keepTTL || r.server.db.KeepsSiblings() {
		it, err := r.server.node.ReadBase(r.nextCallContext(r.readMemoryReservation()), r.key, r.server.opts.Write)
		if err != nil {
			return err
		}
		if v := valueOf(it); a.keepTTL && v.exists() {
			a.expires = v.Expires
		}
		if r.server.db.KeepsSiblings() {
			replaces = append(replaces, kvstore.Replaces(it.Version))
		}
		r.releaseReadMemory()
	}
	if r.hasExpired(a.expires) {
		return r.server.db.Delete(r.nextCallContext(r.ctx), r.key, r.server.opts.Write)
	}
	_, err := r.server.db.Put(r.nextCallContext(r.ctx), r.key, a.data, append(r.server.putOptions(a.expires), replaces...)...)
	return err
}

// canBatchWrites reports whether one Apply can perform n SETs with the given total size.
func (s *Server) canBatchWrites(n, bytes int) bool {
	return n <= kvstore.MaxBatch && bytes <= kvstore.MaxBatchBytes && !s.db.KeepsSiblings()
}

func tryRunSetsAsBatch(rs []*request) bool {
	var b kvstore.Batch
	s := rs[0].server
	bytes := 0
	for _, r := range rs {
		a, err := r.parseSetArgs()
		bytes += len(r.key) + len(a.data)
		if err != nil || a.keepTTL || r.hasExpired(a.expires) || !s.canBatchWrites(len(rs), bytes) {
			return false
		}
		b.Put(r.key, a.data, s.putOptions(a.expires)...)
	}
	for i, err := range splitBatchError(len(rs), s.db.Apply(rs[0].ctx, &b)) {
		rs[i].answer(statusOK)
		rs[i].err = err
	}
	return true
}

func mset(r *request) error {
	if len(r.args)%2 == 0 {
		return r.wrongArityError()
	}
	n := len(r.args) / 2
	bytes := 0
	keys := make([]string, 0, n)
	last := make(map[string][]byte, n)
	for pair := range slices.Chunk(r.args[1:], 2) {
		key := string(pair[0])
		data := pair[1]
		if err := rejectCRDTEncoding(data); err != nil {
			return err
		}
		if _, again := last[key]; !again {
			keys = append(keys, key)
		}
		last[key] = data
		bytes += len(key) + len(data)
	}
	if r.pending != nil {
		return cmp.Or(r.applySet(setCommandArgs{data: last[r.key]}), r.answer(statusOK))
	}
	r.answer(statusOK)
	if !r.server.canBatchWrites(len(keys), bytes) {
		if err := r.server.node.AdmitSteps(r.ctx); err != nil {
			return err
		}
		return writeInParallel(len(keys), func(i int) error {
			one := r.subrequest(keys[i])
			one.execute(func(one *request) error { return one.applySet(setCommandArgs{data: last[one.key]}) })
			return one.err
		})
	}
	var b kvstore.Batch
	for _, key := range keys {
		b.Put(key, last[key])
	}
	return r.server.db.Apply(r.ctx, &b, r.server.opts.Write)
}
