package store

import (
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// SetExpiredBefore lets the engine strip the values whose deadlines are before a time, in Unix
// milliseconds. At 0, as after a start, it strips none (rule: deadline-stays).
func (s *Store) SetExpiredBefore(millis int64) { s.expiredBefore.Store(millis) }

// headerBytes is the part of a value that stays when it is stripped. The header of a strong write tells
// proposers whether their writes took effect, and so outlives the value.
func headerBytes(r *lsm.Record) int {
	s := vclock.Sibling{Dot: r.Max, Deadline: r.Deadline, Value: r.Value}
	return len(r.Value) - len(paxos.Shown(s).Value)
}
