package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// LastToken is the highest token of a user key. The node's own state lies above it, in
// the same engine.
const LastToken = lsm.FirstSystemToken - 1

// The keys of the node's own state. They are described in lsm/FORMAT.md.
const (
	keyNode        = "node/id"         // text
	keyUID         = "node/uid"        // 8 bytes: identity of the directory
	keyStarts      = "node/boots"      // 8 bytes: starts so far
	keyCausal      = "node/causal"     // 8 bytes: the present actor of causal writes
	keySalvaged    = "node/salvaged"   // 1 byte: some of these keys may be missing
	keyReplacing   = "node/heir"       // 1 byte: it replaced a lost directory and is incomplete
	keyAsyncSync   = "node/lazy"       // 1 byte, while open: writes are acknowledged before the sync
	keyCluster     = "cluster/name"    // text
	keyCeiling     = "clock/ceiling"   // 8 bytes: no stamp above it was issued
	keySlowLead    = "clock/lead"      // 8 bytes: see clock.Ceiling
	keyBallots     = "ballots/floor"   // 8 bytes: see Ballots
	keyPromised    = "ballots/used"    // 8 bytes: 1 once the directory has promised a ballot
	keyTopology    = "topology/state"  // the agent's, opaque
	keyEpoch       = "epoch/"          // + number, 20 digits: topology.Epoch
	keyNewest      = "topology/epoch"  // the newest topology.Epoch, once that is Movable
	keyMoves       = "move/state"      // see moveState
	KeyOptions     = "node/options"    // see package move
	keyHorizon     = "horizon/"        // + partition / 64, 5 digits: (closed 8, recorded 8)*
	KeyHintsClosed = "node/hint-floor" // 8 bytes: see package hints
	KeyExchange    = "exchange/"       // + partition, 5 digits; 8 bytes: the epoch of the need
)

// Keys are the node's own state. Their writes are synced under every policy. Only one
// goroutine at a time may write a given key.
type Keys struct {
	// SyncTime is measured by their writes, and so costs callers nothing. The waits for a disk follow it.
	SyncTime pace.SyncTime

	tree *lsm.Tree
	mu   struct {
		sync.Mutex
		// records has the newest record of each key, tombstones too, so that what the disk
		// loses can be written again.
		records map[string]lsm.Record
	}
	// deferred is what found no room when the node started, or nil. It goes with the next
	// Set. No stamp is issued before a ceiling was set, so that precedes all local writes;
	// for those of other nodes see Store.Accepts.
	deferred atomic.Pointer[[]Setting]
	// flushing is held by the Set that carries deferred, so that no second one writes those
	// values over newer ones.
	flushing run.Semaphore
}

// A Setting is a key and its new value.
type Setting struct {
	key   string
	value []byte
}

// Number sets key to n.
func Number(key string, n uint64) Setting {
	return Setting{key, binary.LittleEndian.AppendUint64(nil, n)}
}

// Bytes sets key to b.
func Bytes(key string, b []byte) Setting { return Setting{key, b} }

func flagSetting(key string) Setting { return Setting{key, []byte{1}} }

// load reads all keys. It fails if any of them, or of the outbox, is hidden by damage.
func (k *Keys) load() error {
	k.mu.records = map[string]lsm.Record{}
	for rec, err := range k.tree.Scan(lsm.FirstSystemToken, lsm.SystemToken) {
		if err != nil {
			return err
		}
		if rec.Token == lsm.SystemToken {
			k.mu.records[string(rec.Key)] = keyRecord(Setting{string(rec.Key), bytes.Clone(rec.Value)}, rec.Kind, rec.Max.Stamp)
		}
	}
	return nil
}

// Get returns the value of key, which must not be modified, or nil.
func (k *Keys) Get(key string) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	if rec := k.mu.records[key]; rec.Kind == lsm.Value {
		return rec.Value
	}
	return nil
}

// Number returns the number at key, or 0.
func (k *Keys) Number(key string) (uint64, error) {
	b := k.Get(key)
	if b == nil {
		return 0, nil
	}
	if len(b) != 8 {
		return 0, fmt.Errorf("%w: system key %q has %d bytes, expected 8", errs.Corrupt, key, len(b))
	}
	return binary.LittleEndian.Uint64(b), nil
}

// Under lists the keys that begin with prefix, without it.
func (k *Keys) Under(prefix string) (found []string) {
	for _, rec := range k.sortedRecords() {
		if rest, ok := strings.CutPrefix(string(rec.Key), prefix); ok && rec.Kind == lsm.Value {
			found = append(found, rest)
		}
	}
	return found
}

// sortedRecords gives the records in the order of their keys.
func (k *Keys) sortedRecords() []lsm.Record {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.SortedFunc(maps.Values(k.mu.records), func(a, b lsm.Record) int { return bytes.Compare(a.Key, b.Key) })
}

// Set stores the settings in one group of the log.
func (k *Keys) Set(settings ...Setting) error {
	if k.deferred.Load() != nil {
		k.flushing.Lock()
		defer k.flushing.Unlock()
	}
	deferred := k.deferred.Load()
	if deferred != nil {
		for _, x := range *deferred {
			if !slices.ContainsFunc(settings, func(y Setting) bool { return x.key == y.key }) {
				settings = append(settings, x)
			}
		}
	}
	err := k.write(lsm.Value, settings)
	if err == nil {
		k.deferred.CompareAndSwap(deferred, nil)
	}
	return err
}

// setOrDefer is Set for a node that is being opened: on a full volume it can still read.
func (k *Keys) setOrDefer(settings ...Setting) error {
	if err := k.Set(settings...); !errors.Is(err, lsm.ErrNoSpace) {
		return err
	}
	if deferred := k.deferred.Load(); deferred != nil {
		settings = append(*deferred, settings...)
	}
	k.deferred.Store(&settings)
	return nil
}

// Remove deletes keys in one group of the log.
func (k *Keys) Remove(keys ...string) error {
	settings := make([]Setting, len(keys))
	for i, key := range keys {
		settings[i].key = key
	}
	return k.write(lsm.Tombstone, settings)
}

// write gives each key a dot above that of the value it replaces.
func (k *Keys) write(kind lsm.Kind, settings []Setting) error {
	batch := make([]lsm.Record, len(settings))
	k.mu.Lock()
	for i, x := range settings {
		batch[i] = keyRecord(x, kind, k.mu.records[x.key].Max.Stamp+1)
	}
	k.mu.Unlock()
	began := run.Now()
	if err := k.tree.ApplySync(batch); err != nil {
		return err
	}
	k.SyncTime.Note(began, run.Now())
	k.mu.Lock()
	defer k.mu.Unlock()
	for i, x := range settings {
		k.mu.records[x.key] = batch[i]
	}
	return nil
}

// rewrite stores every key again under the dot that it has, so a concurrent Set wins.
func (k *Keys) rewrite() error {
	for batch := range slices.Chunk(k.sortedRecords(), 256) {
		if err := k.tree.ApplySync(batch); err != nil {
			return err
		}
	}
	return nil
}

func keyRecord(x Setting, kind lsm.Kind, stamp uint64) lsm.Record {
	dot := vclock.Dot{Stamp: stamp}
	return lsm.Record{Token: lsm.SystemToken, Key: []byte(x.key), Min: dot, Max: dot, Kind: kind, Value: x.value}
}
