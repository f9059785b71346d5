package resp

import (
	"cmp"
	"slices"
	"strconv"
)

// This file implements the hash commands. Those that write operate on request.pending. Each command checks its
// arguments and the key's type in the same order as Redis, so that it reports the same error.

// hset implements HSET and HMSET, which differ only in their replies.
func hset(r *request) error {
	if len(r.args)%2 != 0 {
		return r.wrongArityError()
	}
	if err := r.pending.checkHash(); err != nil {
		return err
	}
	added := 0
	for pair := range slices.Chunk(r.args[2:], 2) {
		name := string(pair[0])
		if !r.pending.hasField(name) {
			added++
		}
		text := pair[1]
		if text == nil {
			// An empty argument may be nil, which would delete the field.
			text = []byte{}
		}
		if err := r.pending.setField(name, text); err != nil {
			return err
		}
	}
	if r.cmd.name == "hmset" {
		return r.answer(statusOK)
	}
	return r.answer(added)
}

func hsetnx(r *request) error {
	if r.pending.hasField(string(r.args[2])) {
		return r.answer(0)
	}
	return hset(r)
}

func hdel(r *request) error {
	if err := r.pending.checkHash(); err != nil {
		return err
	}
	deleted := 0
	for _, name := range r.stringArgsFrom(2) {
		if !r.pending.hasField(name) {
			continue
		}
		if err := r.pending.setField(name, nil); err != nil {
			return err
		}
		deleted++
	}
	return r.answer(deleted)
}

func hincrby(r *request) error {
	delta, err := parseInt(r.args[3])
	if err != nil {
		return err
	}
	name := string(r.args[2])
	text, err := r.pending.fieldToIncrement(name)
	if err != nil {
		return err
	}
	old, err := parseInt(text)
	if err != nil {
		return errorf("hash value is not an integer")
	}
	sum := old + delta
	if (sum < old) != (delta < 0) {
		return errOverflow
	}
	err = r.pending.setField(name, strconv.AppendInt(nil, sum, 10))
	return cmp.Or(err, r.answer(sum))
}

func hincrbyfloat(r *request) error {
	delta, ok := parseFloat(r.args[3])
	if !ok {
		return errNotFloat
	}
	if delta.IsInf() {
		return errorf("value is NaN or Infinity")
	}
	name := string(r.args[2])
	text, err := r.pending.fieldToIncrement(name)
	if err != nil {
		return err
	}
	old, ok := parseFloat(text)
	if !ok {
		return errorf("hash value is not a float")
	}
	sum, err := formatSum(old, delta)
	if err != nil {
		return err
	}
	err = r.pending.setField(name, sum)
	return cmp.Or(err, r.answer(sum))
}

// fieldToIncrement checks that v is a hash, and returns the value of a field, or "0" if it is missing.
func (v *value) fieldToIncrement(name string) ([]byte, error) {
	if err := v.checkHash(); err != nil {
		return nil, err
	}
	text, err := v.field(name)
	if err != nil {
		// The field's counter has overflowed. This can happen when concurrent increments are made without Paxos.
		return nil, errOverflow
	}
	return zeroIfMissing(text), nil
}

// loadHash reads the command's key. A missing key counts as an empty hash.
func (r *request) loadHash() (value, error) {
	v, err := r.loadValue(r.key, r.readLevel())
	return v, cmp.Or(err, v.checkHash())
}

// newHashReadHandler returns a handler that reads one hash and passes it to answer.
func newHashReadHandler(answer func(*request, value) error) func(*request) error {
	return func(r *request) error {
		hash, err := r.loadHash()
		if err != nil {
			return err
		}
		return answer(r, hash)
	}
}

func hexists(r *request, hash value) error { return r.answer(hash.hasField(string(r.args[2]))) }
func hlen(r *request, hash value) error    { return r.answer(hash.hashSize()) }
func hkeys(r *request, hash value) error   { return r.answer(hash.fieldNames()) }
func hvals(r *request, hash value) error   { return r.answerFieldValues(hash, hash.fieldNames()) }
func hmget(r *request, hash value) error   { return r.answerFieldValues(hash, r.stringArgsFrom(2)) }

func hget(r *request, hash value) error {
	text, err := hash.field(string(r.args[2]))
	return cmp.Or(err, r.answer(bulkReply(text)))
}

func hstrlen(r *request, hash value) error {
	text, err := hash.field(string(r.args[2]))
	return cmp.Or(err, r.answer(len(text)))
}

func hgetall(r *request, hash value) error {
	pairs, err := hash.matchingFields("*")
	return cmp.Or(err, r.answer(mapReply(pairs)))
}

// hscan implements HSCAN. It returns everything in one page, because the hash is read as a whole anyway.
func hscan(r *request) error {
	q, queryErr := r.parseScanQuery(2)
	if queryErr == errInvalidCursor {
		return queryErr
	}
	hash, err := r.loadHash()
	if err != nil {
		return err
	}
	if queryErr != nil && hash.exists() {
		return queryErr
	}
	pairs, err := hash.matchingFields(q.pattern)
	return cmp.Or(err, r.answer([]any{"0", pairs}))
}

// matchingFields returns the alternating names and values of the fields whose names match pattern.
func (v *value) matchingFields(pattern string) (pairs []any, _ error) {
	for _, name := range v.fieldNames() {
		if !matchGlob(pattern, name) {
			continue
		}
		text, err := v.field(name)
		if err != nil {
			return nil, err
		}
		pairs = append(pairs, name, bulkReply(text))
	}
	return pairs, nil
}

// answerFieldValues replies with the values of the named fields. It reserves the reply's memory first, because a
// command may name one large field many times.
func (r *request) answerFieldValues(hash value, names []string) error {
	values := make([]any, len(names))
	bytes := 0
	for i, name := range names {
		text, err := hash.field(name)
		if err != nil {
			return err
		}
		values[i] = bulkReply(text)
		bytes += len(text)
		if bytes > maxReplyBytes {
			return errorf("the reply would be larger than %d bytes; ask for fewer fields at a time", maxReplyBytes)
		}
	}
	if err := r.reserveReplyMemory(bytes); err != nil {
		return err
	}
	return r.answer(values)
}
