package resp

import (
	"cmp"
	"math"
	"strconv"
	"strings"

	"example.com/kvstore"
)

const (
	// laterCount is the least COUNT after the first page. The node reads far ahead for each page,
	// so small ones would make a long scan very slow.
	laterCount = 1000
	// pageBytes end a page of SCAN whatever its COUNT.
	pageBytes = 1 << 20
	// maxPatternBytes bounds a pattern, since matching takes its length times the key's.
	maxPatternBytes = 1 << 10
)

// A query is what SCAN, SSCAN or KEYS asks for.
type query struct {
	from              cursor
	pattern, typeName string
	count             int64 // of keys to look at
	bytes             int   // of keys to give
}

// query reads a cursor, which is argument i, and the options behind it.
func (r *request) query(i int) (query, error) {
	from, err := strconv.ParseUint(r.word(i), 10, cursorBits)
	if err != nil {
		return query{}, errorf("invalid cursor")
	}
	q := query{from: cursor(from), pattern: "*", count: 10, bytes: pageBytes}
	for i++; i < len(r.args) && err == nil; i += 2 {
		switch option := r.word(i); {
		case i+1 == len(r.args):
			err = errSyntax
		case option == "MATCH":
			q.pattern, err = r.pattern(i + 1)
		case option == "TYPE" && !r.cmd.keyed():
			q.typeName = strings.ToLower(r.word(i + 1))
		case option == "COUNT":
			if q.count, err = parseInt(r.args[i+1]); err == nil && q.count < 1 {
				err = errSyntax
			}
		default:
			err = errSyntax
		}
	}
	return q, err
}

func (r *request) pattern(i int) (string, error) {
	if len(r.args[i]) > maxPatternBytes {
		return "", errorf("a pattern has at most %d bytes", maxPatternBytes)
	}
	return string(r.args[i]), nil
}

// find gives a page of keys, and where the next begins; 0 after the last.
func (r *request) find(q query) (found []string, next cursor, err error) {
	last, bytes := q.from, 0
	for it, err := range r.db.Scan(r.ctx, r.opts.Read, q.from.place(), kvstore.Prefix(literalPrefix(q.pattern))) {
		if err = cmp.Or(err, r.ctx.Err(), r.checkSize(bytes)); err != nil {
			return nil, 0, err
		}
		at := cursorOf(it.Key)
		if at > last && (q.count <= 0 || bytes >= q.bytes) {
			return found, at, nil
		}
		if last, q.count = max(last, at), q.count-1; at < q.from || !match(q.pattern, it.Key) {
			continue
		}
		if v := valueOf(it); v.exists() && (q.typeName == "" || q.typeName == v.typeName()) {
			found, bytes = append(found, it.Key), bytes+len(it.Key)+entryBytes
		}
	}
	return found, 0, nil
}

func scan(r *request) error {
	q, err := r.query(1)
	if err != nil {
		return err
	}
	if q.from != 0 {
		q.count = max(q.count, laterCount)
	}
	found, next, err := r.find(q)
	return cmp.Or(err, r.answer([]any{strconv.FormatUint(uint64(next), 10), found}))
}

func keys(r *request) error {
	pattern, err := r.pattern(1)
	if err != nil {
		return err
	}
	found, _, err := r.find(query{pattern: pattern, count: math.MaxInt64, bytes: math.MaxInt})
	return cmp.Or(err, r.answer(found))
}

func dbsize(r *request) error {
	var n int64
	for it, err := range r.db.Scan(r.ctx, r.opts.Read) {
		if err != nil {
			return err
		}
		if v := valueOf(it); v.exists() {
			n++
		}
	}
	return r.answer(n)
}
