package store

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// An ExpiryBound states that the values up to a timestamp had expired if their deadline is at most Deadline. Values
// that are written after the clocks were set back have higher timestamps, and so are outside the bound.
type ExpiryBound struct {
	Stamp    uint64
	Deadline int64 // in Unix milliseconds
	// Lead is how many milliseconds the timestamps were ahead of the clocks. It grows when the clocks are set back.
	Lead int64
}

const (
	// ExpiryBoundBytes is the size of an encoded ExpiryBound.
	ExpiryBoundBytes = 24
	// MaxExpiryBounds limits the number of bounds. One normally suffices, plus one for each step back that the clocks
	// have not made up for. Beyond the limit, those with the earliest deadlines are dropped.
	MaxExpiryBounds = 16
)

// AppendExpiryBounds appends the encoding of bounds to b.
func AppendExpiryBounds(b []byte, bounds []ExpiryBound) []byte {
	for _, bound := range bounds {
		b = binary.LittleEndian.AppendUint64(b, bound.Stamp)
		b = binary.LittleEndian.AppendUint64(b, uint64(bound.Deadline))
		b = binary.LittleEndian.AppendUint64(b, uint64(bound.Lead))
	}
	return b
}

// DecodeExpiryBounds decodes the complete bounds in b.
func DecodeExpiryBounds(b []byte) (bounds []ExpiryBound) {
	for ; len(b) >= ExpiryBoundBytes && len(bounds) < MaxExpiryBounds; b = b[ExpiryBoundBytes:] {
		bounds = append(bounds, ExpiryBound{
			Stamp:    binary.LittleEndian.Uint64(b),
			Deadline: int64(binary.LittleEndian.Uint64(b[8:])),
			Lead:     int64(binary.LittleEndian.Uint64(b[16:])),
		})
	}
	return bounds
}

// ExpiredValues holds the bounds of the values that calls at any member have found expired (rule: stays-expired).
type ExpiredValues struct {
	store *Store
	// bounds is never nil. Its slice is immutable, and begins with the latest deadline.
	bounds atomic.Pointer[[]ExpiryBound]
	adding sync.Mutex

	saved    atomic.Pointer[[]ExpiryBound] // the value of bounds that is on disk
	isSaving atomic.Bool
	savedAt  time.Time // owned by the caller of SaveInBackground
}

func (e *ExpiredValues) load(s *Store) {
	e.store = s
	bounds := DecodeExpiryBounds(s.Keys.Get(keyExpired))
	for _, b := range bounds {
		// No new write may fall within a bound, which may come from another member.
		s.Clock.AdvancePastSavedStamp(b.Stamp)
	}
	e.bounds.Store(&bounds)
	e.saved.Store(&bounds)
}

// Bounds returns the bounds, with the latest deadline first. The caller must not modify them.
func (e *ExpiredValues) Bounds() []ExpiryBound { return *e.bounds.Load() }

// Add adds a bound unless another one includes it, and drops those that it includes.
func (e *ExpiredValues) Add(bound ExpiryBound, includes func(outer, inner ExpiryBound) bool) {
	e.adding.Lock()
	defer e.adding.Unlock()
	old := e.Bounds()
	if slices.ContainsFunc(old, func(b ExpiryBound) bool { return includes(b, bound) }) {
		return
	}
	next := slices.DeleteFunc(slices.Clone(old), func(b ExpiryBound) bool { return includes(bound, b) })
	next = append(next, bound)
	slices.SortStableFunc(next, func(a, b ExpiryBound) int { return cmp.Compare(b.Deadline, a.Deadline) })
	next = next[:min(len(next), MaxExpiryBounds)]
	e.bounds.Store(&next)
}

// SaveInBackground starts to write the bounds to disk if they have changed, at most once per interval.
func (e *ExpiredValues) SaveInBackground(interval time.Duration) {
	isDue := e.bounds.Load() != e.saved.Load() && run.Since(e.savedAt) >= interval
	if !isDue || e.isSaving.Swap(true) {
		return
	}
	e.savedAt = run.Now()
	started := e.store.life.Workers.TryGo(func() {
		defer e.isSaving.Store(false)
		_ = e.save() // The next call tries again.
	})
	if !started {
		e.isSaving.Store(false)
	}
}

func (e *ExpiredValues) save() error {
	bounds := e.bounds.Load()
	if bounds == e.saved.Load() {
		return nil
	}
	if err := e.store.Keys.Set(BytesKeyUpdate(keyExpired, AppendExpiryBounds(nil, *bounds))); err != nil {
		return errs.FromEngine(err)
	}
	e.saved.Store(bounds)
	return nil
}
