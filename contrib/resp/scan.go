package resp

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/ring"
)

const (
	// minLaterPageCount is the least COUNT after the first page. The node reads far ahead for each page,
	// so small ones would make a long scan very slow.
	minLaterPageCount = 1000
	// maxCount is the most.
	maxCount = 16 * minLaterPageCount
	// maxPageTime ends a page of SCAN at the next chance, whatever it has found.
	maxPageTime = 100 * time.Millisecond
	// maxPageBytes end a page of SCAN whatever its COUNT.
	maxPageBytes = 1 << 20
	// maxPatternBytes bounds a pattern, since matching takes its length times the key's.
	maxPatternBytes = 1 << 10
)

// A scanQuery is what SCAN, SSCAN or KEYS asks for.
type scanQuery struct {
	from              cursor
	pattern, typeName string
	count             int64 // of keys to look at
}

// parseScanQuery reads a cursor, which is argument i, and the options behind it.
func (r *request) parseScanQuery(i int) (scanQuery, error) {
	from, err := strconv.ParseUint(r.upperArg(i), 10, cursorBits)
	if err != nil {
		return scanQuery{}, errorf("invalid cursor")
	}
	q := scanQuery{from: cursor(from), pattern: "*", count: 10}
	for i++; i < len(r.args) && err == nil; i += 2 {
		switch option := r.upperArg(i); {
		case i+1 == len(r.args):
			err = errSyntax
		case option == "MATCH":
			q.pattern, err = r.patternArg(i + 1)
		case option == "TYPE" && !r.cmd.takesKeys():
			q.typeName = strings.ToLower(r.upperArg(i + 1))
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

func (r *request) patternArg(i int) (string, error) {
	if len(r.args[i]) > maxPatternBytes {
		return "", errorf("a pattern has at most %d bytes", maxPatternBytes)
	}
	return string(r.args[i]), nil
}

// matches reports whether the query asks for an item. None asks for the keys of groups: the protocol has no
// way to name them, and their bytes would break clients that take keys for text.
func (q *scanQuery) matches(it kvstore.Item) bool {
	if _, _, grouped := kvstore.SplitKey(it.Key); grouped || !matchGlob(q.pattern, it.Key) {
		return false
	}
	v := valueOf(it)
	return v.exists() && (q.typeName == "" || q.typeName == v.typeName())
}

// forEachPage gives the node's pages for a query to visit, until that has had enough or the client has
// gone. They have only the keys that the client may see. mark is the first byte of the reply.
func (r *request) forEachPage(q scanQuery, typeByte byte, visit func(kvstore.Page) (enough bool, err error)) error {
	claim := r.valueMemoryClaim()
	caller := r.caller.Load()
	from := q.from.token()
	prefix, showsAny := caller.NarrowUngrouped(literalPrefix(q.pattern))
	if !showsAny {
		return r.authorize() // which tells a caller who was revoked just now
	}
	r.clientCheckedAt = time.Now()
	reached := from
	withoutStrings := bridge.StatesOnly[kvstore.ScanOption]() // A set has to be seen, since an empty one is no key.
	for page, err := range r.server.db.Pages(claim, from, r.server.opts.Read, kvstore.Prefix(prefix), withoutStrings) {
		if err := cmp.Or(r.authorize(), caller.Conceal(err)); err != nil { // a long walk may outlast its grant
			return err
		}
		page.Items = slices.DeleteFunc(page.Items, func(it kvstore.Item) bool { return !caller.Sees(it.Key) })
		began := reached
		reached, page.Next = page.Next, caller.Blur(began, page.Next)
		if began == from && page.Full && !caller.SeesAll() {
			page.Next = from // this may be the page on which the last call has ended, so it is no place to stop
		}
		if enough, err := visit(page); enough || err != nil || page.Last {
			return err
		}
		claim.Release()
		if err := r.checkClientConnected(typeByte); err != nil {
			return err
		}
	}
	return nil
}

// scanPage gives a page of keys, and where the next begins; 0 after the last.
func (r *request) scanPage(q scanQuery) (found []string, next cursor, err error) {
	began := time.Now()
	last := q.from
	bytes := 0
	work := q.count
	err = r.forEachPage(q, '*', func(page kvstore.Page) (enough bool, _ error) {
		for _, it := range page.Items {
			at := cursorOf(it.Key)
			if at > last && (q.count <= 0 || bytes >= maxPageBytes) {
				next = at
				return true, nil
			}
			last = at
			q.count = q.count - 1
			if q.matches(it) {
				found = append(found, it.Key)
				bytes = bytes + len(it.Key) + entryBytes
			}
		}
		// Keys that are deleted, or lack the pattern's prefix, are work too, though no page shows them.
		if page.Full {
			work -= minLaterPageCount
		}
		if at := cursorAt(page.Next); !page.Last && at > q.from && (work <= 0 || time.Since(began) > maxPageTime) {
			next, found = at, slices.DeleteFunc(found, func(key string) bool { return cursorOf(key) >= at })
			return true, nil
		}
		return false, r.reserveMultiKeyReply(bytes)
	})
	return found, next, err
}

func scan(r *request) error {
	q, err := r.parseScanQuery(1)
	if err != nil {
		return err
	}
	if q.from != 0 {
		q.count = max(q.count, minLaterPageCount)
	}
	q.count = min(q.count, maxCount)
	found, next, err := r.scanPage(q)
	return cmp.Or(err, r.answer([]any{strconv.FormatUint(uint64(next), 10), found}))
}

func keysCommand(r *request) error {
	pattern, err := r.patternArg(1)
	if err != nil {
		return err
	}
	var found []string
	q := scanQuery{pattern: pattern}
	bytes := 0
	err = r.forEachPage(q, '*', func(page kvstore.Page) (bool, error) {
		for _, it := range page.Items {
			if q.matches(it) {
				found = append(found, it.Key)
				bytes = bytes + len(it.Key) + entryBytes
			}
		}
		return false, r.reserveMultiKeyReply(bytes)
	})
	if err != nil {
		return err
	}
	return r.answer(found)
}

func dbsize(r *request) error {
	q := scanQuery{pattern: "*"}
	n := 0
	err := r.forEachPage(q, ':', func(page kvstore.Page) (bool, error) {
		for _, it := range page.Items {
			if q.matches(it) {
				n++
			}
		}
		return false, nil
	})
	return cmp.Or(err, r.answer(n))
}

// cursorBits is what fits into the numbers of JavaScript and Lua.
const cursorBits = 53

// A cursor is the upper bits of the token at which a SCAN goes on. The server remembers nothing,
// so a cursor holds at every member and for any time.
type cursor uint64

func cursorAt(token uint64) cursor { return cursor(token >> (64 - cursorBits)) }
func cursorOf(key string) cursor   { return cursorAt(ring.Token(key)) }

// token is the first of c.
func (c cursor) token() uint64 { return uint64(c) << (64 - cursorBits) }

// matchGlob reports whether s fits a pattern of Redis, with *, ?, [a-c], [^a] and \. It goes by bytes
// and knows no separator, unlike path.Match. Only the last star is ever tried again.
func matchGlob(pattern, s string) bool {
	var afterStar, skipped string
	for s != "" {
		if strings.HasPrefix(pattern, "*") {
			pattern = pattern[1:]
			if pattern == "" {
				return true
			}
			afterStar = pattern
			skipped = s
		} else if rest, fits := matchByte(pattern, s[0]); fits {
			pattern = rest
			s = s[1:]
		} else if skipped != "" {
			skipped = skipped[1:]
			pattern = afterStar
			s = skipped
		} else {
			return false
		}
	}
	return strings.TrimLeft(pattern, "*") == ""
}

// matchByte holds b against the first part of p, which is no star.
func matchByte(p string, b byte) (rest string, fits bool) {
	switch {
	case p == "":
		return "", false
	case p[0] == '\\' && len(p) > 1:
		return p[2:], p[1] == b
	case p[0] != '[':
		return p[1:], p[0] == '?' || p[0] == b
	}
	p, negated := strings.CutPrefix(p[1:], "^")
	for p != "" && p[0] != ']' {
		lo := p[0]
		hi := p[0]
		n := 1
		if p[0] == '\\' && len(p) > 1 {
			lo = p[1]
			hi = p[1]
			n = 2
		} else if len(p) > 2 && p[1] == '-' {
			lo = min(p[0], p[2])
			hi = max(p[0], p[2])
			n = 3
		}
		p = p[n:]
		fits = fits || (lo <= b && b <= hi)
	}
	return strings.TrimPrefix(p, "]"), fits != negated
}

// literalPrefix is what all that fits a pattern begins with.
func literalPrefix(pattern string) string {
	return pattern[:strings.IndexAny(pattern+"*", `*?[\`)]
}
