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

// LastToken is the highest token of a user key. The node's metadata is stored at higher tokens in the same engine.
const LastToken = lsm.FirstSystemToken - 1

// These are the system keys, which hold the node's metadata. They are described in lsm/FORMAT.md.
const (
	keyNode           = "node/id"         // text
	keyUID            = "node/uid"        // 8 bytes: identity of the directory
	keyStarts         = "node/boots"      // 8 bytes: number of starts so far
	keyCausal         = "node/causal"     // 8 bytes: the current writer ID for causal writes
	keyMetadataLost   = "node/salvaged"   // flag: some system keys may have been lost
	keyReplacing      = "node/heir"       // flag: the node replaces a lost directory and is still recovering
	keyAsyncSync      = "node/lazy"       // flag, set while open: writes are acknowledged before the sync
	keyCluster        = "cluster/name"    // text
	keyCeiling        = "clock/ceiling"   // 8 bytes: upper bound on all issued timestamps
	keySlowDiskMargin = "clock/lead"      // 8 bytes: clock.Ceiling.SlowLead
	keyBallots        = "ballots/floor"   // 8 bytes: the highest outstanding Paxos promise at Close, or unsavedPromisesMarker
	keyPromised       = "ballots/used"    // 8 bytes: 1 once the directory has promised a ballot
	keyTopology       = "topology/state"  // the topology agent's opaque state
	keyEpoch          = "epoch/"          // key prefix, followed by a 20-digit epoch number; the value is a topology.Epoch
	keyNewestEpoch    = "topology/epoch"  // the newest topology.Epoch, in clusters that support partition moves
	keyMoves          = "move/state"      // an encoded moveState
	KeyOptions        = "node/options"    // owned by package move
	keyHorizon        = "horizon/"        // key prefix (see horizonKey); per partition, an 8-byte closed timestamp and GC horizon
	KeyHintsClosed    = "node/hint-floor" // 8 bytes: the timestamp up to which sloppy-quorum hints are rejected
	KeyExchange       = "exchange/"       // key prefix, followed by a 5-digit partition that needs repair; 8 bytes: the request's epoch
)

// SystemKeys stores the node's metadata as system keys. Writes are always synced, regardless of the sync policy. Only one
// goroutine at a time may write a given key.
type SystemKeys struct {
	// SyncTime tracks the disk's sync latency, and is used to scale disk timeouts. It is measured on system key
	// writes, so it adds no cost to user writes.
	SyncTime pace.SyncTime

	tree *lsm.Tree
	mu   struct {
		sync.Mutex
		// records holds the newest record of each key, including tombstones, so that keys lost on disk can be
		// rewritten.
		records map[string]lsm.Record
	}
	// deferred holds the settings that could not be written at startup because the volume was full, or nil. The
	// next Set writes them.
	//
	// They reach the disk before any locally coordinated write, because the clock calls Set before it issues its
	// first timestamp. For writes from other nodes, see Store.CheckAcceptsWrites.
	deferred atomic.Pointer[[]Setting]
	// flushing is held by the Set call that writes the deferred settings, so that a concurrent Set does not write
	// them again over newer values.
	flushing run.Semaphore
}

// A Setting is a system key and its new value.
type Setting struct {
	key   string
	value []byte
}

// Uint64Setting returns a Setting that sets key to n.
func Uint64Setting(key string, n uint64) Setting {
	return Setting{key, binary.LittleEndian.AppendUint64(nil, n)}
}

// BytesSetting returns a Setting that sets key to b.
func BytesSetting(key string, b []byte) Setting { return Setting{key, b} }

func flagKeyUpdate(key string) Setting { return Setting{key, []byte{1}} }

// load reads all system keys into memory. It fails if corruption affects any system key or stored hint.
func (k *SystemKeys) load() error {
	k.mu.records = map[string]lsm.Record{}
	for rec, err := range k.tree.Scan(lsm.FirstSystemToken, lsm.SystemToken) {
		if err != nil {
			return err
		}
		if rec.Token == lsm.SystemToken {
			k.mu.records[string(rec.Key)] = systemKeyRecord(Setting{string(rec.Key), bytes.Clone(rec.Value)}, rec.Kind, rec.Max.Stamp)
		}
	}
	return nil
}

// Get returns the value of key, which must not be modified, or nil.
func (k *SystemKeys) Get(key string) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	if rec := k.mu.records[key]; rec.Kind == lsm.Value {
		return rec.Value
	}
	return nil
}

// GetUint64 returns the number at key, or 0.
func (k *SystemKeys) GetUint64(key string) (uint64, error) {
	b := k.Get(key)
	if b == nil {
		return 0, nil
	}
	if len(b) != 8 {
		return 0, fmt.Errorf("%w: system key %q has %d bytes, expected 8", errs.Corrupt, key, len(b))
	}
	return binary.LittleEndian.Uint64(b), nil
}

// ListPrefix returns the keys that begin with prefix, with the prefix removed.
func (k *SystemKeys) ListPrefix(prefix string) (found []string) {
	for _, rec := range k.sortedRecords() {
		if rest, ok := strings.CutPrefix(string(rec.Key), prefix); ok && rec.Kind == lsm.Value {
			found = append(found, rest)
		}
	}
	return found
}

func (k *SystemKeys) sortedRecords() []lsm.Record {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.SortedFunc(maps.Values(k.mu.records), func(a, b lsm.Record) int { return bytes.Compare(a.Key, b.Key) })
}

// Set stores the settings in a single synced WAL batch.
func (k *SystemKeys) Set(updates ...Setting) error {
	if k.deferred.Load() != nil {
		k.flushing.Lock()
		defer k.flushing.Unlock()
	}
	deferred := k.deferred.Load()
	if deferred != nil {
		for _, x := range *deferred {
			if !slices.ContainsFunc(updates, func(y Setting) bool { return x.key == y.key }) {
				updates = append(updates, x)
			}
		}
	}
	err := k.write(lsm.Value, updates)
	if err == nil {
		k.deferred.CompareAndSwap(deferred, nil)
	}
	return err
}

// setOrDefer is like Set, but defers the write if the volume is full, so that the node can still open and serve
// reads.
func (k *SystemKeys) setOrDefer(updates ...Setting) error {
	if err := k.Set(updates...); !errors.Is(err, lsm.ErrNoSpace) {
		return err
	}
	if deferred := k.deferred.Load(); deferred != nil {
		updates = append(*deferred, updates...)
	}
	k.deferred.Store(&updates)
	return nil
}

// Remove deletes the keys in a single synced WAL batch.
func (k *SystemKeys) Remove(keys ...string) error {
	updates := make([]Setting, len(keys))
	for i, key := range keys {
		updates[i].key = key
	}
	return k.write(lsm.Tombstone, updates)
}

// write stores the settings, giving each record a higher version than the record that it replaces.
func (k *SystemKeys) write(kind lsm.Kind, updates []Setting) error {
	batch := make([]lsm.Record, len(updates))
	k.mu.Lock()
	for i, x := range updates {
		batch[i] = systemKeyRecord(x, kind, k.mu.records[x.key].Max.Stamp+1)
	}
	k.mu.Unlock()
	began := run.Now()
	if err := k.tree.ApplySync(batch); err != nil {
		return err
	}
	k.SyncTime.NoteWrite(began, run.Now())
	k.mu.Lock()
	defer k.mu.Unlock()
	for i, x := range updates {
		k.mu.records[x.key] = batch[i]
	}
	return nil
}

// rewriteAll writes every system key to disk again. It keeps their versions, so that a concurrent Set takes
// precedence.
func (k *SystemKeys) rewriteAll() error {
	for batch := range slices.Chunk(k.sortedRecords(), 256) {
		if err := k.tree.ApplySync(batch); err != nil {
			return err
		}
	}
	return nil
}

func systemKeyRecord(x Setting, kind lsm.Kind, stamp uint64) lsm.Record {
	dot := vclock.Dot{Stamp: stamp}
	return lsm.Record{Token: lsm.SystemToken, Key: []byte(x.key), Min: dot, Max: dot, Kind: kind, Value: x.value}
}
