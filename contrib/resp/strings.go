package resp

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
)

func get(r *request) error {
	v, err := r.load(r.key, r.opts.Read)
	if err != nil {
		return err
	}
	return r.answerText(v)
}

func (r *request) answerText(v value) error {
	text, err := v.text()
	r.bulk(text)
	return err
}

func getBatch(rs []*request) bool {
	s, keys := rs[0].Server, make([]string, len(rs))
	for i, r := range rs {
		keys[i] = r.key
	}
	items, err := s.db.GetMany(s.ctx, keys, s.opts.Read)
	for i, it := range items {
		rs[i].err = rs[i].answerText(valueOf(it))
	}
	failEach(rs, err)
	return true
}

func strlen(r *request) error {
	v, err := r.load(r.key, r.opts.Read)
	text, wrong := v.text()
	return cmp.Or(err, wrong, r.answer(len(text)))
}

func mget(r *request) error {
	r.reply = redcon.AppendArray(r.reply, len(r.args)-1)
	return r.loadEach(r.texts(1), func(v value) error {
		if err := r.answerText(v); err != nil && err != kvstore.ErrWrongType { // which is a null
			return err
		}
		return r.checkSize(len(r.reply))
	})
}

// An assignment is what SET, SETEX or PSETEX asks for.
type assignment struct {
	data    []byte
	expires time.Time
	keepTTL bool
}

var setScales = map[string]scale{"SETEX": seconds, "PSETEX": millis}
var optionScales = map[string]scale{"EX": seconds, "PX": millis, "EXAT": unixSeconds, "PXAT": unixMillis}

func (r *request) assignment() (a assignment, err error) {
	if r.cmd.name != "set" {
		a.data = r.args[3]
		a.expires, err = setScales[r.word(0)].parse(r, 2, 1)
		return a, cmp.Or(err, checkString(a.data))
	}
	a.data = r.args[2]
	for i := 3; i < len(r.args) && err == nil; i++ {
		option := r.word(i)
		switch scale, isTime := optionScales[option]; {
		case slices.Contains([]string{"NX", "XX", "GET", "IFEQ", "IFNE"}, option):
			err = refuse("SET with "+option, noConditions)
		case option == "KEEPTTL" && i == 3:
			a.keepTTL = true
		case isTime && i == 3 && len(r.args) > 4:
			i++
			a.expires, err = scale.parse(r, i, 1)
		default:
			err = errSyntax
		}
	}
	return a, cmp.Or(err, checkString(a.data))
}

// checkString refuses what would not be read back as it was written.
func checkString(data []byte) error {
	if v := valueOf(kvstore.Item{Value: data}); v.state.Kind() != 0 {
		return errorf("the value is kvstore's encoding of a %v, and would be read as one; put a byte in front of it", v.state.Kind())
	}
	return nil
}

func set(r *request) error {
	a, err := r.assignment()
	if err != nil {
		return err
	}
	return cmp.Or(r.assign(r.key, a), r.answer(ok))
}

func (s *Server) assign(key string, a assignment) error {
	var replaces []kvstore.PutOption
	if a.keepTTL || s.db.KeepsSiblings() {
		it, err := s.db.Get(s.ctx, key)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return err
		}
		if v := valueOf(it); a.keepTTL && v.exists() {
			a.expires = v.Expires
		}
		if s.db.KeepsSiblings() {
			replaces = append(replaces, kvstore.Replaces(it.Version))
		}
	}
	if passed(a.expires) {
		return s.db.Delete(s.ctx, key, s.opts.Write)
	}
	_, err := s.db.Put(s.ctx, key, a.data, append(s.putOptions(a.expires), replaces...)...)
	return err
}

// batches reports whether one Apply can carry out so many assignments.
func (s *Server) batches(n, bytes int) bool {
	return n <= kvstore.MaxBatch && bytes <= kvstore.MaxBatchBytes && !s.db.KeepsSiblings()
}

func setBatch(rs []*request) bool {
	var b kvstore.Batch
	s, bytes := rs[0].Server, 0
	for _, r := range rs {
		a, err := r.assignment()
		if bytes += len(r.key) + len(a.data); err != nil || a.keepTTL || passed(a.expires) || !s.batches(len(rs), bytes) {
			return false
		}
		b.Put(r.key, a.data, s.putOptions(a.expires)...)
	}
	for _, r := range rs {
		r.answer(ok)
	}
	failEach(rs, s.db.Apply(s.ctx, &b))
	return true
}

func mset(r *request) error {
	if len(r.args)%2 == 0 {
		return r.wrongArity()
	}
	var keys []string
	last, bytes := map[string][]byte{}, 0
	for pair := range slices.Chunk(r.args[1:], 2) {
		key, data := string(pair[0]), pair[1]
		if err := checkString(data); err != nil {
			return err
		}
		if _, again := last[key]; !again {
			keys = append(keys, key)
		}
		last[key], bytes = data, bytes+len(key)+len(data)
	}
	if r.answer(ok); !r.batches(len(keys), bytes) {
		return writeEach(len(keys), func(i int) error { return r.assign(keys[i], assignment{data: last[keys[i]]}) })
	}
	var b kvstore.Batch
	for _, key := range keys {
		b.Put(key, last[key])
	}
	return r.db.Apply(r.ctx, &b, r.opts.Write)
}
