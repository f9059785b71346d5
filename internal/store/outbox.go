package store

import (
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// A HintEntry is a record in the outbox, the key range in which this node stores hints for other nodes. Only package
// hints uses it.
type HintEntry struct {
	Key, Value []byte
	// Version rises with each write of the key.
	Version uint64
	// Present is false for a key that was deleted or never written.
	Present bool
}

// Size returns the number of bytes that the entry counts towards Options.HintBytes.
func (e *HintEntry) Size() (bytes int64) { return int64(len(e.Key) + len(e.Value)) }

// hintKeyToken hashes the key of a stored hint into the token range that is reserved for hints. The engine's filters
// and record cache work by token, so they would be useless if all hints shared one.
func hintKeyToken(key []byte) uint64 {
	return min(lsm.FirstSystemToken+lsm.Token(key)>>32, lsm.SystemToken-1)
}

// ReadHintEntry reads one entry.
func (s *Store) ReadHintEntry(key []byte) (HintEntry, error) {
	rec, found, err := s.tree.ReadToken(hintKeyToken(key), key)
	present := err == nil && found && rec.Kind == lsm.Value
	return HintEntry{Key: key, Value: rec.Value, Version: rec.Max.Stamp, Present: present}, err
}

// ScanHintEntries iterates over the live entries. Each entry is valid only until the next iteration. After an outage the
// scan may have to skip one tombstone per delivered hint, so it pauses periodically to yield to client requests.
func (s *Store) ScanHintEntries(yield func(HintEntry, error) bool) {
	const pauseEvery = 256
	// Limit the total time that the scan pauses, because new hints have to wait until it ends.
	const maxPaused = 100 * time.Millisecond
	var pacer *run.Pacer
	pacer = run.NewPacer(func(worked time.Duration) time.Duration {
		return min(s.Throttle.PauseDurationAfterWork(pace.CatchUp, worked), maxPaused-pacer.Paused)
	})
	passed := 0
	for rec, err := range s.tree.Scan(lsm.FirstSystemToken, lsm.SystemToken-1) {
		if err == nil && rec.Kind != lsm.Value {
			passed++
			if passed%pauseEvery == 0 {
				pacer.MaybePause()
			}
			continue
		}
		passed = 0
		if !yield(HintEntry{rec.Key, rec.Value, rec.Max.Stamp, true}, err) {
			return
		}
	}
}

// WriteHintEntries stores and deletes entries with a single sync. Each entry must carry the Version last read for its
// key.
func (s *Store) WriteHintEntries(entries []HintEntry) error {
	if len(entries) == 0 {
		return nil
	}
	batch := make([]lsm.Record, len(entries))
	for i, e := range entries {
		dot := vclock.Dot{Stamp: e.Version + 1}
		batch[i] = lsm.Record{Token: hintKeyToken(e.Key), Key: e.Key, Min: dot, Max: dot, Kind: lsm.Tombstone}
		if e.Present {
			batch[i].Kind = lsm.Value
			batch[i].Value = e.Value
		}
	}
	return s.tree.ApplySync(batch)
}
