package repair

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/merkle"
)

const (
	// maxSessions bounds the exchanges that others have open here, and those that this node
	// has begun: each holds a snapshot. maxSessionQueue bounds those that wait.
	maxSessions, maxSessionQueue = 8, 64
	// sessionGrace is how much longer than MaxRequest a silent session is kept.
	sessionGrace = 5 * time.Second
)

// A session is the state of the side of an exchange that answers.
type session struct {
	comparison
	leaves snapshot
	tree   *merkle.Tree
	expiry *time.Timer // ends it if the asker is gone
}

// sessions are those that are open.
type sessions struct {
	life    *run.Life
	places  run.Semaphore // one for each session; given in turn, so that no owner starves
	waiting atomic.Int32
	mu      struct {
		sync.Mutex
		lastID uint64
		open   map[uint64]*session
	}
}

func (ss *sessions) init(life *run.Life) {
	ss.life, ss.places, ss.mu.open = life, run.NewSemaphore(maxSessions), map[uint64]*session{}
}

// reserve waits for a place and reports whether it got one.
func (ss *sessions) reserve(deadline time.Time) bool {
	defer ss.waiting.Add(-1)
	return ss.waiting.Add(1) <= maxSessionQueue && ss.places.LockBefore(ss.life.Context(), deadline) == nil
}

// add puts a session into a reserved place and gives its id.
func (ss *sessions) add(s *session) uint64 {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.mu.lastID++
	id := ss.mu.lastID
	ss.mu.open[id], s.expiry = s, time.AfterFunc(ss.life.MaxRequest+sessionGrace, func() { ss.end(id) })
	return id
}

// find gives a session, or nil, and keeps it alive for a pause and one more request.
func (ss *sessions) find(id uint64, pause time.Duration) *session {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s := ss.mu.open[id]
	if s != nil {
		s.expiry.Reset(pause + ss.life.MaxRequest + sessionGrace)
	}
	return s
}

// end frees the place of a session that is still open.
func (ss *sessions) end(id uint64) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.mu.open[id]; s != nil {
		s.expiry.Stop()
		delete(ss.mu.open, id)
		ss.places.Unlock()
	}
}

// Close drops the open sessions, whose timers would keep the node in memory. No more requests
// may arrive.
func (r *Repair) Close() {
	r.sessions.mu.Lock()
	defer r.sessions.mu.Unlock()
	for _, s := range r.sessions.mu.open {
		s.expiry.Stop()
	}
	clear(r.sessions.mu.open)
}
