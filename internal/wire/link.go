package wire

import (
	"math"
	"time"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file defines the messages of a link: the long poll by which a watching node learns of changes from an owner.
// See internal/watch.

// OpLink asks an owner which of the watched keys have changed.
const OpLink replica.Op = 30

// MaxLinkEntries limits the lists in a watch poll between nodes: the filter changes in the request, and the changed
// keys in the reply.
const MaxLinkEntries = 4096

// A KeyFilter selects the keys to watch: exactly Key, or all keys that start with Key if Prefix is set.
type KeyFilter struct {
	Key    string
	Prefix bool
}

// A LinkID identifies a link, the series of long polls from one watching node to one owner. It is unique across
// nodes and restarts.
type LinkID struct{ Node, Serial uint64 }

// A ChangePollRequest polls an owner for changed keys. It replaces any pending request with the same LinkID. Its
// fields are encoded in this order, with numbers as uvarints:
//
//	To | Epoch | Link.Node | Link.Serial | Number | After | Wait | len(Changes) | (Feed | flags | Key)*
//
// The flags byte of each change holds Prefix and End.
type ChangePollRequest struct {
	To, Epoch uint64
	Link      LinkID
	// Number increases with each poll that has the same LinkID.
	Number uint64
	// After is the Number of the last poll whose reply the watching node has processed. It acknowledges that reply.
	// Zero asks the owner to register the LinkID if it is new.
	After   uint64
	Wait    time.Duration
	Changes []WatchSubscriptionChange
}

// A WatchSubscriptionChange subscribes to an owner's changes of the keys that match KeyFilter. If End is set, it unsubscribes.
// Feed identifies the subscription. The watching node chooses it, and the owner repeats it in each report.
type WatchSubscriptionChange struct {
	Feed uint64
	KeyFilter
	End bool
}

// A ChangePollReply lists the watched keys that have changed on an owner. It follows a reply header with status OK.
// Its fields are encoded in this order:
//
//	flags | Held | len(Reports) | (Feed | Key | History)*
//
// The flags byte holds Gone, More and Skipped.
type ChangePollReply struct {
	// Gone is true if the owner does not know the request's LinkID, or has stopped collecting changes for it.
	Gone bool
	// More is true if some reports did not fit into this reply.
	More bool
	// Skipped is true if several changes of a key were merged into one report.
	Skipped bool
	// Held is how long the long poll waited at the owner before the owner built this reply.
	Held    time.Duration
	Reports []KeyChangeReport
}

// A KeyChangeReport tells a watching node that Key has changed on an owner. History identifies the writes that the owner has
// stored.
type KeyChangeReport struct {
	Feed    uint64
	Key     string
	History vclock.History
}

// Append appends the encoding of q.
func (q *ChangePollRequest) Append(b []byte) []byte {
	for _, n := range [...]uint64{q.To, q.Epoch, q.Link.Node, q.Link.Serial, q.Number, q.After, uint64(q.Wait), uint64(len(q.Changes))} {
		b = appendUvarint(b, n)
	}
	for _, c := range q.Changes {
		b = appendBytes(appendFlags(appendUvarint(b, c.Feed), c.Prefix, c.End), c.Key)
	}
	return b
}

// DecodeChangePollRequest decodes a message encoded by ChangePollRequest.Append.
func DecodeChangePollRequest(b []byte) (ChangePollRequest, error) {
	r := decoder{b: b}
	q := ChangePollRequest{
		To:     r.readUvarint(),
		Epoch:  r.readUvarint(),
		Link:   LinkID{r.readUvarint(), r.readUvarint()},
		Number: r.readUvarint(),
		After:  r.readUvarint(),
		Wait:   r.readDuration(),
	}
	for n := r.readListLength(MaxLinkEntries); n > 0 && r.err == nil; n-- {
		c := WatchSubscriptionChange{Feed: r.readUvarint()}
		r.readFlags(&c.Prefix, &c.End)
		c.Key = r.readString()
		q.Changes = append(q.Changes, c)
	}
	return q, r.err
}

// Append appends the encoding of p.
func (p *ChangePollReply) Append(b []byte) []byte {
	b = appendUvarint(appendUvarint(appendFlags(b, p.Gone, p.More, p.Skipped), p.Held), len(p.Reports))
	for _, c := range p.Reports {
		b = appendHistory(appendBytes(appendUvarint(b, c.Feed), c.Key), c.History)
	}
	return b
}

// DecodeChangePollReply decodes a complete reply, including its header.
func DecodeChangePollReply(b []byte) (p ChangePollReply, err error) {
	_, rest, err := replica.CutReply(b)
	r := decoder{b: rest, err: err}
	r.readFlags(&p.Gone, &p.More, &p.Skipped)
	p.Held = r.readDuration()
	for n := r.readListLength(MaxLinkEntries); n > 0 && r.err == nil; n-- {
		p.Reports = append(p.Reports, KeyChangeReport{r.readUvarint(), r.readString(), r.readHistory()})
	}
	return p, r.err
}

func (r *decoder) readDuration() time.Duration {
	return time.Duration(min(r.readUvarint(), math.MaxInt64))
}
