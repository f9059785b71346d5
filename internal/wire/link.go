package wire

import (
	"math"
	"time"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file has the messages of a link, which runs between two nodes: see internal/watch.

// OpLink asks an owner which of the watched keys have changed.
const OpLink replica.Op = 30

// LinkEntries bounds the filters of one request and the reports of one reply.
const LinkEntries = 4096

// A Filter says which keys are watched: one, or all that begin with it.
type Filter struct {
	Key    string
	Prefix bool
}

// A LinkID names a link among all that an owner may ever see.
type LinkID struct{ Node, Serial uint64 }

// A LinkRequest takes the place of the link's pending one.
//
//	to | epoch | node | serial | number | after | wait | count | (feed | flags 1 | key)*
type LinkRequest struct {
	To, Epoch uint64
	Link      LinkID
	// Number rises with each request. After is that of the last one whose reply was taken in.
	// While it is 0 the owner opens a link that it does not know.
	Number, After uint64
	Wait          time.Duration
	Changes       []FilterChange
}

// A FilterChange begins or ends the reports for one feed.
type FilterChange struct {
	Feed uint64
	Filter
	End bool
}

// A LinkReply follows the head of a reply whose status is OK.
//
//	flags 1 | held | count | (feed | key | history)*
type LinkReply struct {
	// Gone says that the owner does not know the link, More that it has left reports out, and
	// Skipped that a report stands for several changes.
	Gone, More, Skipped bool
	// Held is how long the owner had the request before it collected the reports.
	Held    time.Duration
	Reports []Report
}

// A Report says that an owner has stored the writes of a history for a key.
type Report struct {
	Feed    uint64
	Key     string
	History vclock.History
}

// Append appends the encoding of q.
func (q *LinkRequest) Append(b []byte) []byte {
	for _, n := range [...]uint64{q.To, q.Epoch, q.Link.Node, q.Link.Serial, q.Number, q.After, uint64(q.Wait), uint64(len(q.Changes))} {
		b = appendNumber(b, n)
	}
	for _, c := range q.Changes {
		b = appendBytes(appendFlags(appendNumber(b, c.Feed), c.Prefix, c.End), c.Key)
	}
	return b
}

// DecodeLinkRequest is the reverse of Append.
func DecodeLinkRequest(b []byte) (LinkRequest, error) {
	r := decoder{b: b}
	q := LinkRequest{To: r.readNumber(), Epoch: r.readNumber(), Link: LinkID{r.readNumber(), r.readNumber()}, Number: r.readNumber(), After: r.readNumber(), Wait: r.readDuration()}
	for n := r.readCount(LinkEntries); n > 0 && r.err == nil; n-- {
		c := FilterChange{Feed: r.readNumber()}
		r.readFlags(&c.Prefix, &c.End)
		c.Key = r.readString()
		q.Changes = append(q.Changes, c)
	}
	return q, r.err
}

// Append appends the encoding of p.
func (p *LinkReply) Append(b []byte) []byte {
	b = appendNumber(appendNumber(appendFlags(b, p.Gone, p.More, p.Skipped), p.Held), len(p.Reports))
	for _, c := range p.Reports {
		b = appendHistory(appendBytes(appendNumber(b, c.Feed), c.Key), c.History)
	}
	return b
}

// DecodeLinkReply reads a whole reply, with its head.
func DecodeLinkReply(b []byte) (p LinkReply, err error) {
	_, rest, err := replica.CutReply(b)
	r := decoder{b: rest, err: err}
	r.readFlags(&p.Gone, &p.More, &p.Skipped)
	p.Held = r.readDuration()
	for n := r.readCount(LinkEntries); n > 0 && r.err == nil; n-- {
		p.Reports = append(p.Reports, Report{r.readNumber(), r.readString(), r.readHistory()})
	}
	return p, r.err
}

func (r *decoder) readDuration() time.Duration {
	return time.Duration(min(r.readNumber(), math.MaxInt64))
}
