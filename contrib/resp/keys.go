package resp

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"sync/atomic"

	"example.com/kvstore"
)

// del deletes one key. It writes even if it finds no value, since an owner that was not asked
// may have one.
func del(rs []*request) error {
	first := rs[0]
	v, err := first.load(first.key, kvstore.Default)
	if err != nil && !errors.Is(err, kvstore.ErrDataLoss) {
		return err
	}
	if err := first.db.Delete(first.ctx, first.key, first.opts.Write); err != nil {
		return err
	}
	if err := first.deleteRewritten(v); err != nil {
		return uncertain(err)
	}
	for _, r := range rs {
		r.answer(r == first && v.exists())
	}
	return nil
}

// deleteRewritten deletes a value again if a concurrent rewrite has kept it. Both read after they
// have written, so at least one of them notices the other.
func (s *Server) deleteRewritten(deleted value) error {
	if !deleted.Found() {
		return nil
	}
	now, err := s.load(deleted.Key, kvstore.Default)
	if err != nil || !now.Found() || !bytes.Equal(now.Value, deleted.Value) {
		return err
	}
	if seen := now.Version.Clock(); seen.Max() == seen.Past.Floor {
		return nil // a SET of the same value, after the delete
	}
	return s.db.Delete(s.ctx, now.Key, s.opts.Write, kvstore.Replaces(now.Version))
}

func delMany(r *request) error {
	keys := r.texts(1)
	slices.Sort(keys)
	keys = slices.Compact(keys)
	var deleted atomic.Int64
	err := writeEach(len(keys), func(i int) error {
		one := &request{conn: r.conn, cmd: r.cmd, key: keys[i]}
		if r.turns.take([]*request{one}); string(one.reply) == ":1\r\n" {
			deleted.Add(1)
		}
		return one.err
	})
	return cmp.Or(err, r.answer(deleted.Load()))
}

func exists(r *request) error {
	n := 0
	err := r.loadEach(r.texts(1), func(v value) error {
		if v.exists() {
			n++
		}
		return nil
	})
	return cmp.Or(err, r.answer(n))
}

func typeOf(r *request) error {
	v, err := r.load(r.key, r.opts.Read)
	return cmp.Or(err, r.answer(status(v.typeName())))
}
