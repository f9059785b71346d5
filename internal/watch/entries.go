package watch

import (
	"slices"
	"sync/atomic"

	"example.com/kvstore/vclock"
)

// An entry is one key of a feed. A feed may have millions, so what only some of them need lies elsewhere.
type entry struct {
	key       string
	state     atomic.Pointer[State[Read]] // nil before the first read; watchers load it without the lock
	readAt    instant                     // when the read began that gave state; 0 if a load gave it
	mentioned instant
	listedIn  uint64    // the serial of a listing that had the key: see missLocked
	deadline  *deadline // nil unless one of its values will expire
	reports   uint32    // counts those that have opened it
	weight    uint16    // what its next read counts towards readBytes
	queued    bool      // it is among the unread, or being read
}

func (e *entry) name() string { return e.key }

func (e *entry) alive() bool {
	s := e.state.Load()
	return s != nil && s.Hash != 0
}

// history is that of the entry's state.
func (e *entry) history() vclock.History {
	if s := e.state.Load(); s != nil {
		return historyOf(s.Value.Record)
	}
	return vclock.History{}
}

func (e *entry) size() int64 {
	size := entryBytes + len(e.key)
	if s := e.state.Load(); s != nil {
		size += len(s.Value.Record.Value)
	}
	return int64(size)
}

// entries are those of a feed. The zero value has none.
type entries struct {
	listed sequence[*entry]
	others []*entry          // in the order of their arrival
	byKey  map[string]*entry // the others
}

func (es *entries) len() int { return len(es.listed.items) + len(es.others) }

// find gives the entry of a key, or nil.
func (es *entries) find(key string) *entry {
	if e := es.listed.find(key); e != nil {
		return *e
	}
	return es.byKey[key]
}

// add takes the entry of a new key. One that no listing has brought stays out of the sequence, where its
// token would bar the way for all listed keys with lower ones.
func (es *entries) add(e *entry, listed bool) {
	if listed && es.listed.add(e) {
		return
	}
	if es.byKey == nil {
		es.byKey = map[string]*entry{}
	}
	es.byKey[e.key], es.others = e, append(es.others, e)
}

// all gives a new slice of the entries.
func (es *entries) all() []*entry { return slices.Concat(es.listed.items, es.others) }

// deleteFunc removes the entries of which drop reports true.
func (es *entries) deleteFunc(drop func(*entry) bool) {
	es.listed.deleteFunc(drop)
	es.others = slices.DeleteFunc(es.others, func(e *entry) bool {
		dropped := drop(e)
		if dropped {
			delete(es.byKey, e.key)
		}
		return dropped
	})
}
