package timing

import (
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/monitor/activity"
)

// maxPlainBatchKeys is the size up to which a batch should be about as fast as a call with one key.
const maxPlainBatchKeys = 32

// countIfTooSlow counts a call towards the problem "calls are slow". The delay of a failed call is not counted, because
// failures are a problem of their own.
func (s *Stopwatch) countIfTooSlow(took time.Duration, keys int, causes []string, err error) {
	level := s.level
	if level == coord.Default {
		level = s.rec.config.Read
	}
	isLocalRead := !s.call.isWrite() && (level == coord.One || level == coord.LocalOne || level == coord.LocalQuorum)
	isTooSlow := took-s.InFunction-s.queued > s.rec.SlowShare.Limit(isLocalRead)
	if isTooSlow && s.rec.failureKind(err) == nil && isStoreToBlame(s.call, keys, causes) {
		s.rec.SlowShare.Add(keys)
	}
}

// isStoreToBlame reports whether a slow call points to a problem of the store, rather than to how it is used.
func isStoreToBlame(call Kind, keys int, causes []string) bool {
	isContention := func(cause string) bool { return strings.HasPrefix(cause, activity.OtherCalls.String()) }
	switch {
	case keys > maxPlainBatchKeys, slices.ContainsFunc(causes, isContention):
		return false
	case call == Update, call == Mutate:
		// These calls take turns on their key, and not every such wait is recorded.
		return len(causes) > 0
	}
	return true
}
