package probe

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Holds tells what this node's own copy has of each key.
func Holds(db *kvstore.DB) (map[string]check.Holding, error) {
	all := map[string]check.Holding{}
	for rec, err := range tree(db).Scan(0, store.LastToken) {
		if err != nil {
			return nil, err
		}
		deleted := rec.Kind != lsm.Causal && paxos.ShownRecord(store.Record(rec)).Tombstone // A ballot's delete is stored as a value.
		all[string(rec.Key)] = check.Holding{Dot: rec.Max, Tombstone: deleted,
			Bytes: fmt.Sprintf("%v %d %d %q", rec.Max, rec.Kind, rec.Deadline, rec.Value)}
	}
	return all, nil
}

// HoldsOf gives what this node's own copy has of one key: the value, or siblings as
// they are stored.
func HoldsOf(db *kvstore.DB, key string) ([]byte, error) {
	rec, _, err := tree(db).Read([]byte(key))
	return rec.Value, err
}

// HoldsSum is a hash of all that this node's own copy has.
func HoldsSum(db *kvstore.DB) (sum [sha256.Size]byte, err error) {
	h := sha256.New()
	for rec, err := range tree(db).Scan(0, store.LastToken) {
		if err != nil {
			return sum, err
		}
		fmt.Fprintf(h, "%q %v %d %d %d ", rec.Key, rec.Max, rec.Kind, rec.Deadline, len(rec.Value))
		h.Write(rec.Value)
	}
	return [sha256.Size]byte(h.Sum(nil)), nil
}

// Fill joins n values of size bytes into a node's own copy, as if it had taken part
// in writing them before now. change may alter the stamp of each, or leave it out with 0.
func Fill(db *kvstore.DB, now time.Time, n, size int, change func(i int, stamp uint64) uint64) error {
	defer forgetSums(db)
	stamp := vclock.NewStamp(now.Add(-time.Minute)) - uint64(n)
	var batch []lsm.Record
	for i := range n {
		stamp := change(i, stamp+uint64(i))
		if stamp > 0 {
			key := fmt.Appendf(nil, "key-%012d", i)
			dot := vclock.Dot{Stamp: stamp, Actor: 1}
			batch = append(batch, lsm.Record{Token: lsm.Token(key), Key: key, Min: dot, Max: dot, Kind: lsm.Value, Value: bytes.Repeat([]byte{byte(i)}, size)})
		}
		if len(batch) == 10_000 || (i == n-1 && len(batch) > 0) {
			if err := tree(db).Apply(batch); err != nil {
				return err
			}
			batch = nil
		}
	}
	return nil
}

// Take has a node log a value under a stamp, as it does for a write that has reached it.
func Take(db *kvstore.DB, key string, value []byte, stamp uint64) error {
	r := replica.KeyRecord{Key: []byte(key), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: 1}, Value: value}}
	return Store(db).TakeAndWait(&store.Write{Records: []replica.KeyRecord{r}, Epoch: Store(db).Place().Number})
}

// forgetSums makes a node's sums unknown, as a start does. They would vouch for a copy that holds records
// which they have not counted.
func forgetSums(db *kvstore.DB) {
	sums := &Store(db).Sums
	mu := field[sync.Mutex](sums, "mu", "Mutex")
	mu.Lock()
	defer mu.Unlock()
	*field[store.Moment](sums, "mu", "moment") = store.Moment{}
}

// Compact has a node's engine purge what it may.
func Compact(db *kvstore.DB) error { return tree(db).Compact(context.Background()) }

// Flush has a node's engine bring what is in memory to tables.
func Flush(db *kvstore.DB) error { return tree(db).Flush() }

// Scrub has a node's engine read all of its tables, and gives what is no damage.
func Scrub(db *kvstore.DB) error {
	if err := tree(db).Scrub(context.Background()); err != nil && !errors.Is(err, lsm.ErrCorrupt) {
		return err
	}
	return nil
}

// Lose has a node take its data of a key's partition for lost. It tells how many of the
// other keys are in that partition.
func Lose(db *kvstore.DB, key string, others ...string) (with int, err error) {
	r := Cluster(db).View().Ring
	p := r.Partition(ring.Token(key))
	for _, other := range others {
		if other != key && r.Partition(ring.Token(other)) == p {
			with++
		}
	}
	lo, hi := r.Range(p)
	if err := tree(db).Doubt(lo, min(hi, store.LastToken), false); err != nil {
		return 0, err
	}
	Store(db).Damage.Found(lsm.Range{})
	return with, nil
}

// Forget deletes what a node that is alone holds of a key, as another owner would,
// and forgets it behind a horizon.
func Forget(db *kvstore.DB, key string) error {
	rec, _, err := tree(db).Read([]byte(key))
	if err != nil {
		return err
	}
	rec.Max.Stamp++
	if err := tree(db).ApplySync([]lsm.Record{{Token: rec.Token, Key: rec.Key, Min: rec.Max, Max: rec.Max, Kind: lsm.Tombstone}}); err != nil {
		return err
	}
	if s := TakeRound(db); s[2] != replica.OK {
		return fmt.Errorf("round: %v", s)
	}
	return Compact(db)
}

// DataDir is where the engine of the node in dir has its files.
func DataDir(dir string) string { return store.DataDir(dir) }

// DecodeIdentity reads the second copy of a node's identity.
func DecodeIdentity(b []byte) (id string, uid uint64, epochs int, err error) {
	k, err := store.DecodeIdentity(b)
	return k.ID, k.UID, len(k.Chain), err
}

// FillNoise is Fill with values that do not compress and are stamped just before now. All nodes get the same.
func FillNoise(db *kvstore.DB, now time.Time, n, size int) error {
	defer forgetSums(db)
	noise := rand.NewChaCha8([32]byte{})
	for i := range n {
		key := fmt.Appendf(nil, "key-%012d", i)
		value := make([]byte, size)
		_, _ = noise.Read(value)
		dot := vclock.Dot{Stamp: vclock.NewStamp(now) - uint64(i), Actor: 1}
		if err := tree(db).Apply([]lsm.Record{{Token: lsm.Token(key), Key: key, Min: dot, Max: dot, Kind: lsm.Value, Value: value}}); err != nil {
			return err
		}
	}
	return nil
}

// LoseStopped has the stopped node in dir, on o.FS, lose a key as if to damage. Its
// horizons stay as they were.
func LoseStopped(dir string, o *kvstore.Options, key string) error {
	tree, err := lsm.Open(DataDir(dir), &lsm.Options{FS: o.FS, MemoryBytes: 1 << 20})
	if err != nil {
		return err
	}
	token := lsm.Token([]byte(key))
	return errors.Join(tree.DropRange(token, token), tree.Doubt(token, token, false), tree.Close())
}

// StripStopped has the stopped node in dir strip all plain values that have a deadline, as if these had
// passed while its horizon stood still. It is not for strong writes, whose headers would go too.
func StripStopped(dir string) error {
	tree, err := lsm.Open(DataDir(dir), &lsm.Options{
		MemoryBytes:   1 << 20,
		Horizon:       func(uint64) vclock.Dot { return vclock.Dot{} },
		ExpiredBefore: func() int64 { return math.MaxInt64 },
	})
	if err != nil {
		return err
	}
	return errors.Join(tree.Flush(), tree.Compact(context.Background()), tree.Close())
}

// DeleteQuietly gives some owners a delete of a key, just above the value that they hold. No hint
// tells the others.
func DeleteQuietly(key string, owners ...*kvstore.DB) error {
	for _, db := range owners {
		rec, _, err := tree(db).Read([]byte(key))
		if err != nil {
			return err
		}
		if rec.Kind == lsm.Tombstone || rec.Max.IsZero() {
			return fmt.Errorf("%q has no value", key)
		}
		rec.Max.Stamp++
		if err := tree(db).ApplySync([]lsm.Record{{Token: rec.Token, Key: rec.Key, Min: rec.Max, Max: rec.Max, Kind: lsm.Tombstone}}); err != nil {
			return err
		}
	}
	return nil
}

// EndRound does at once what a round does for a key that DeleteQuietly has deleted: the owner that
// has missed the delete gets it, and all record a horizon above it.
func EndRound(key string, stale *kvstore.DB, others ...*kvstore.DB) error {
	if err := DeleteQuietly(key, stale); err != nil {
		return err
	}
	rec, _, err := tree(stale).Read([]byte(key))
	if err != nil {
		return err
	}
	for _, db := range append(others, stale) {
		s := Store(db)
		v := Cluster(db).View()
		partition := v.Ring.NewSet(uint32(v.Ring.Partition(ring.Token(key))))
		if _, err := s.Horizons.CloseUpTo(partition, rec.Max.Stamp); err != nil {
			return err
		}
		if err := s.Horizons.Record(partition, rec.Max.Stamp, s.Moment(v.Number), nil); err != nil {
			return err
		}
	}
	return nil
}
