package wire

import (
	"bytes"
	"slices"
	"time"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// maxSessionDots bounds the single dots of a session in one message.
const maxSessionDots = 1 << 18

// The shortest encodings bound how many entries and results a message can have, whatever it claims.
const minEntryBytes, minResultBytes = 5, 10

// A Request has the same form for all operations, each of which uses some of the fields.
//
//	entry | number | count | entries | session | deadline | wishes, if a scan has any
type Request struct {
	Op Op // the transport carries it
	Entry
	Number   uint64
	Entries  []Entry
	Session  *session.Excerpt
	Deadline Deadline
	Wishes
	Reader wording.Reader // the handshake tells it
	Caller *access.Caller // and this too
}

// Wishes say what a scan may leave out. Nodes up to version 0.5.0 ignore them, so the client has to leave it out too.
//
//	flags 1 | name prefix
type Wishes struct {
	KeysOnly bool
	// NamePrefix is what the names begin with, if the scan is of a group.
	NamePrefix string
}

// A Deadline is the reading of a node's clock from which on a write must not begin.
//
//	clock | at, unless clock is 0
type Deadline struct {
	Clock uint64 // as in Layout; 0 is no deadline
	At    time.Duration
}

// An Entry is a key with what is to be done to it.
//
//	flags 1 | level 1 | TTL | key | value | version, if it replaces one | more options, if it has any
type Entry struct {
	Key    string
	Value  []byte
	Delete bool
	// Options travel whole, but for Expires: the two clocks may differ, so a client sends a TTL.
	coord.Options
}

// A Reply has the same form for all operations.
//
//	result | more 1 | number | body | count | results | session | reading
type Reply struct {
	Result
	More    bool
	Number  uint64
	Body    []byte
	Results []Result
	Session *session.Excerpt
	// Reading is of the node's clock. Only the answer to a Watch and the refusal of a late write have one.
	Reading time.Duration

	reader wording.Reader // of its errors; it is not sent
}

// A Result is what came of a call, or of one of its keys.
//
//	error | item
type Result struct {
	Err  error
	Item Item
}

// An Item is a kvstore.Item. Only those of a scan have their Key.
//
//	flags 1 | key | version | modified | expires | count | siblings | value
type Item struct {
	Key               string
	Value             []byte
	Found, Conflicted bool
	Version           vclock.Version
	Modified, Expires int64 // in Unix milliseconds; 0 is none
	Siblings          []Item
}

var (
	entrySlices  run.SlicePool[Entry]
	resultSlices run.SlicePool[Result]
)

// NewEntries gives n entries that are zero. FreeEntries should follow.
func NewEntries(n int) []Entry { return entrySlices.Get(n) }

// FreeEntries lets the memory of entries be used again, but not that of their keys and values.
func FreeEntries(entries []Entry) { entrySlices.Put(entries) }

// NewResults gives n results that are zero. Reply.Free should follow.
func NewResults(n int) []Result { return resultSlices.Get(n) }

// Free takes the results out of p. Their memory is used again, but not that of their keys and values.
func (p *Reply) Free() {
	resultSlices.Put(p.Results)
	p.Results = nil
}

// Keys are those that the request is about.
func (q *Request) Keys() []string {
	keys := slices.Grow([]string(nil), len(q.Entries))
	if q.Key != "" {
		keys = append(keys, q.Key)
	}
	for i := range q.Entries {
		keys = append(keys, q.Entries[i].Key)
	}
	return keys
}

// Append appends the encoding of q.
func (q *Request) Append(b []byte) []byte {
	size := 0
	for i := range q.Entries {
		size += 2*minEntryBytes + len(q.Entries[i].Key) + len(q.Entries[i].Value)
	}
	b = slices.Grow(b, size)
	b = appendNumber(appendNumber(q.Entry.append(b), q.Number), len(q.Entries))
	for i := range q.Entries {
		b = q.Entries[i].append(b)
	}
	b = appendNumber(appendSession(b, q.Session), q.Deadline.Clock)
	if q.Deadline.Clock != 0 {
		b = appendNumber(b, q.Deadline.At)
	}
	if q.Wishes != (Wishes{}) {
		b = appendBytes(appendFlags(b, q.KeysOnly), q.NamePrefix)
	}
	return b
}

// DecodeRequest is the reverse of Append.
func DecodeRequest(op Op, b []byte) (Request, error) {
	r := decoder{b: b}
	q := Request{Op: op}
	r.readEntry(&q.Entry)
	q.Number = r.readNumber()
	q.Entries = NewEntries(r.readCount(min(replica.ManyKeys, len(b)/minEntryBytes)))
	for i := 0; i < len(q.Entries) && r.err == nil; i++ {
		r.readEntry(&q.Entries[i])
	}
	q.Session = r.readSession()
	q.Deadline.Clock = r.readNumber()
	if q.Deadline.Clock != 0 {
		q.Deadline.At = time.Duration(r.readNumber())
	}
	if op == Scan && len(r.b) > 0 {
		r.readFlags(&q.KeysOnly)
		q.NamePrefix = r.readString()
	}
	return q, r.err
}

func (e *Entry) append(b []byte) []byte {
	b = append(appendFlags(b, e.Delete, e.Sloppy, e.Replaces, e.HasMore()), byte(e.Level))
	b = appendBytes(appendBytes(appendNumber(b, e.TTL), e.Key), e.Value)
	if e.Replaces {
		b = appendVersion(b, &e.Seen)
	}
	if e.HasMore() { // 0.2.0 refuses the flag, so it cannot drop a condition
		b = appendBytes(b, e.AppendMore(nil))
	}
	return b
}

// readEntry fills in an entry that is zero.
func (r *decoder) readEntry(e *Entry) {
	var more bool
	r.readFlags(&e.Delete, &e.Sloppy, &e.Replaces, &more)
	e.Level, e.TTL, e.Key, e.Value = coord.Level(r.readByte()), time.Duration(r.readNumber()), r.readString(), r.readBytes()
	if e.Replaces {
		r.readVersion(&e.Seen)
	}
	if more && e.DecodeMore(r.readBytesNoCopy()) != nil {
		r.fail()
	}
}

// Append appends the encoding of p.
func (p *Reply) Append(b []byte) []byte {
	size := 0
	for i := range p.Results {
		size += p.Results[i].Item.Size()
	}
	b = slices.Grow(b, size)
	b = appendFlags(p.Result.append(b, p.reader), p.More)
	b = appendNumber(appendBytes(appendNumber(b, p.Number), p.Body), len(p.Results))
	for i := range p.Results {
		b = p.Results[i].append(b, p.reader)
	}
	return appendNumber(appendSession(b, p.Session), p.Reading)
}

// DecodeReply is the reverse of Append.
func DecodeReply(b []byte) (p Reply, err error) {
	r := decoder{b: b}
	r.readResult(&p.Result)
	r.readFlags(&p.More)
	p.Number, p.Body = r.readNumber(), r.readBytes()
	p.Results = NewResults(r.readCount(len(b) / minResultBytes))
	for i := 0; i < len(p.Results) && r.err == nil; i++ {
		r.readResult(&p.Results[i])
	}
	p.Session, p.Reading = r.readSession(), time.Duration(r.readNumber())
	return p, r.err
}

func (s *Result) append(b []byte, to wording.Reader) []byte {
	return s.Item.append(appendError(b, s.Err, to))
}

// readResult fills in a result that is zero.
func (r *decoder) readResult(s *Result) {
	s.Err = r.readError()
	r.readItem(&s.Item, vclock.MaxSiblings)
}

// A Page is a reply that is being filled.
type Page struct {
	Reply
	bytes int
}

// Add adds as many of the results as fit, and gives their number. The first of a page always fits. The page
// may keep the slice, and makes the results zero that do not fit.
func (p *Page) Add(results []Result) (added int) {
	for ; added < len(results); added++ {
		p.bytes += results[added].Item.Size()
		if p.bytes > PageBytes && len(p.Results)+added > 0 {
			break
		}
	}
	clear(results[added:])
	if p.Results == nil {
		p.Results = results[:added]
	} else {
		p.Results = append(p.Results, results[:added]...)
	}
	return added
}

// Size is about the length of the item's encoding.
func (it *Item) Size() int {
	n := 64 + len(it.Key) + len(it.Value) + 16*len(it.Version.Past.V)
	for i := range it.Siblings {
		n += it.Siblings[i].Size()
	}
	return n
}

func (it *Item) append(b []byte) []byte {
	sameAsFirstSibling := len(it.Siblings) > 0 && bytes.Equal(it.Value, it.Siblings[0].Value)
	b = appendVersion(appendBytes(appendFlags(b, it.Found, sameAsFirstSibling, it.Conflicted), it.Key), &it.Version)
	b = appendNumber(appendNumber(appendNumber(b, it.Modified), it.Expires), len(it.Siblings))
	for i := range it.Siblings {
		b = it.Siblings[i].append(b)
	}
	if sameAsFirstSibling {
		return b
	}
	return appendBytes(b, it.Value)
}

// readItem fills in an item that is zero.
func (r *decoder) readItem(it *Item, maxSiblings int) {
	var sameAsFirstSibling bool
	r.readFlags(&it.Found, &sameAsFirstSibling, &it.Conflicted)
	it.Key = r.readString()
	r.readVersion(&it.Version)
	it.Modified, it.Expires = int64(r.readNumber()), int64(r.readNumber())
	for n := r.readCount(maxSiblings); n > 0 && r.err == nil; n-- {
		it.Siblings = append(it.Siblings, Item{})
		r.readItem(&it.Siblings[len(it.Siblings)-1], 0)
	}
	switch {
	case !sameAsFirstSibling:
		it.Value = r.readBytes()
	case it.Siblings == nil:
		r.fail()
	default:
		it.Value = bytes.Clone(it.Siblings[0].Value)
	}
}

// appendSession appends
//
//	present 1 | count | (key | history | count | dots)...
func appendSession(b []byte, e *session.Excerpt) []byte {
	b = appendFlags(b, e != nil)
	if e == nil {
		return b
	}
	b = appendNumber(b, len(e.Keys))
	for _, k := range e.Keys {
		b = appendNumber(appendHistory(appendBytes(b, k.Key), k.Past), len(k.Own))
		for _, d := range k.Own {
			b = appendDot(b, d)
		}
	}
	return b
}

func (r *decoder) readSession() *session.Excerpt {
	var present bool
	r.readFlags(&present)
	if !present {
		return nil
	}
	e := &session.Excerpt{}
	dotsLeft := maxSessionDots
	for n := r.readCount(replica.ManyKeys); n > 0 && r.err == nil; n-- {
		k := session.Seen{Key: r.readString(), Past: r.readHistory()}
		for range r.readCount(dotsLeft) {
			k.Own = append(k.Own, r.readDot())
		}
		e.Keys = append(e.Keys, k)
		dotsLeft = dotsLeft - len(k.Own)
	}
	return e
}
