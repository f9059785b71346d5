package probe

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/check"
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
		all[string(rec.Key)] = check.Holding{Dot: rec.Max, Tombstone: rec.Kind == lsm.Tombstone,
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
		if len(batch) == 10_000 || i == n-1 && len(batch) > 0 {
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
