package resp

import (
	"cmp"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
)

func get(r *request) error {
	v, err := r.load(r.key, r.readLevel())
	if err != nil {
		return err
	}
	return r.answerText(v)
}

func (r *request) answerText(v value) error {
	text, err := v.text()
	if err == nil {
		err = r.keep(len(text))
	}
	if err == nil {
		r.bulk(text)
	}
	return err
}

// getBatch waits for no room. Where there is none the keys are read one by one.
func getBatch(rs []*request) bool {
	first := rs[0]
	keys, places := distinctKeys(rs)
	claim := first.claimValues()
	claim.Hurry(true)
	items, err := first.server.db.GetMany(claim, keys, first.readLevel())
	fits := !claim.Short()
	failures := errorsOfEach(len(keys), err)
	for i := 0; i < len(rs) && fits; i++ {
		r := rs[i]
		place := places[i]
		r.err = failures[place]
		if r.err == nil {
			r.err = r.answerText(valueOf(items[place]))
		}
		fits = r.err != errNoRoom
	}
	if !fits {
		for _, r := range rs {
			r.dropReply()
			r.err = nil
		}
	}
	return fits
}

// distinctKeys gives each key of the requests once, and the place of each request's key among those. GetMany would
// read a repeated key several times side by side, so a later GET could show an older value than an earlier one.
func distinctKeys(rs []*request) (keys []string, places []int) {
	keys = make([]string, 0, len(rs))
	places = make([]int, len(rs))
	placeOf := make(map[string]int, len(rs))
	for i, r := range rs {
		place, known := placeOf[r.key]
		if !known {
			place = len(keys)
			placeOf[r.key] = place
			keys = append(keys, r.key)
		}
		places[i] = place
	}
	return keys, places
}

func strlen(r *request) error {
	v, err := r.load(r.key, r.readLevel())
	text, wrong := v.text()
	return cmp.Or(err, wrong, r.answer(len(text)))
}

func getrange(r *request) error {
	first, bad := parseInt(r.args[2])
	last, worse := parseInt(r.args[3])
	if err := cmp.Or(bad, worse); err != nil {
		return err
	}
	v, err := r.load(r.key, r.readLevel())
	text, wrong := v.text()
	if err = cmp.Or(err, wrong); err != nil {
		return err
	}
	n := int64(len(text))
	place := func(i int64) int64 {
		if i < 0 {
			return max(n+i, 0)
		}
		return i
	}
	from := place(first)
	to := min(place(last), n-1)
	if from > to || (last < first && first < 0) {
		return r.answer("")
	}
	return r.answer(text[from : to+1])
}

func mget(r *request) error {
	r.reply = redcon.AppendArray(r.reply, len(r.args)-1)
	return r.loadEach(r.texts(1), '*', func(v value) error {
		text, err := v.text()
		if err != nil && err != kvstore.ErrWrongType { // which is a null
			return err
		}
		err = r.gather(r.replyBytes() + len(text))
		if err == nil {
			r.bulk(text)
		}
		return err
	})
}

// An assignment is what SET, SETEX or PSETEX asks for.
type assignment struct {
	data    []byte
	expires time.Time
	// The options of SET.
	keepTTL, nx, xx, get bool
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
	var unit scale
	timeAt := 0
	for i := 3; i < len(r.args); i++ {
		option := r.word(i)
		switch scale, isTime := optionScales[option]; {
		case option == "NX" && !a.xx:
			a.nx = true
		case option == "XX" && !a.nx:
			a.xx = true
		case option == "GET":
			a.get = true
		case option == "KEEPTTL" && timeAt == 0:
			a.keepTTL = true
		case isTime && !a.keepTTL && (timeAt == 0 || scale == unit) && i+1 < len(r.args):
			i++
			unit = scale
			timeAt = i
		default:
			return a, errSyntax
		}
	}
	if timeAt > 0 {
		a.expires, err = unit.parse(r, timeAt, 1)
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
	return cmp.Or(r.assign(a), r.answer(ok))
}

func (r *request) assign(a assignment) error {
	if a.keepTTL || r.draft != nil {
		done, err := r.tryStep(r.key, func(d *draft) error {
			if a.keepTTL {
				a.expires = d.expiry()
			}
			d.put(a.data, a.expires)
			return nil
		})
		if done {
			return err
		}
	}
	var replaces []kvstore.PutOption
	if a.keepTTL || r.server.db.KeepsSiblings() {
		it, err := r.server.node.ReadBase(r.claimValues(), r.key, r.server.opts.Write)
		if err != nil {
			return err
		}
		if v := valueOf(it); a.keepTTL && v.exists() {
			a.expires = v.Expires
		}
		if r.server.db.KeepsSiblings() {
			replaces = append(replaces, kvstore.Replaces(it.Version))
		}
		r.releaseValues()
	}
	if r.passed(a.expires) {
		return r.server.db.Delete(r.ctx, r.key, r.server.opts.Write)
	}
	_, err := r.server.db.Put(r.ctx, r.key, a.data, append(r.server.putOptions(a.expires), replaces...)...)
	return err
}

// batches reports whether one Apply can carry out so many assignments.
func (s *Server) batches(n, bytes int) bool {
	return n <= kvstore.MaxBatch && bytes <= kvstore.MaxBatchBytes && !s.db.KeepsSiblings()
}

func setBatch(rs []*request) bool {
	var b kvstore.Batch
	s := rs[0].server
	bytes := 0
	for _, r := range rs {
		a, err := r.assignment()
		bytes += len(r.key) + len(a.data)
		if err != nil || a.keepTTL || r.passed(a.expires) || !s.batches(len(rs), bytes) {
			return false
		}
		b.Put(r.key, a.data, s.putOptions(a.expires)...)
	}
	for i, err := range errorsOfEach(len(rs), s.db.Apply(rs[0].ctx, &b)) {
		rs[i].answer(ok)
		rs[i].err = err
	}
	return true
}

func mset(r *request) error {
	if len(r.args)%2 == 0 {
		return r.wrongArity()
	}
	n := len(r.args) / 2
	bytes := 0
	keys := make([]string, 0, n)
	last := make(map[string][]byte, n)
	for pair := range slices.Chunk(r.args[1:], 2) {
		key := string(pair[0])
		data := pair[1]
		if err := checkString(data); err != nil {
			return err
		}
		if _, again := last[key]; !again {
			keys = append(keys, key)
		}
		last[key] = data
		bytes = bytes + len(key) + len(data)
	}
	if r.draft != nil {
		return cmp.Or(r.assign(assignment{data: last[r.key]}), r.answer(ok))
	}
	r.answer(ok)
	if !r.server.batches(len(keys), bytes) {
		return writeEach(len(keys), func(i int) error {
			one := r.part(keys[i])
			one.carryOut(func(one *request) error { return one.assign(assignment{data: last[one.key]}) })
			return one.err
		})
	}
	var b kvstore.Batch
	for _, key := range keys {
		b.Put(key, last[key])
	}
	return r.server.db.Apply(r.ctx, &b, r.server.opts.Write)
}
