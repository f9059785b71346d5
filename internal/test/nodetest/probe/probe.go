// Package probe lets tests look into a running node and disturb it. It finds the node's parts
// by reflection, so that the product needs no hooks. Only tests may import it.
package probe

import (
	"reflect"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/keylock"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// nestedFieldPointer returns the address of a nested, possibly unexported field of the struct that p points to. It
// panics if the field does not exist or its type is not T.
func nestedFieldPointer[T any](p any, names ...string) *T {
	v := reflect.ValueOf(p)
	for _, name := range names {
		v = reflect.Indirect(v).FieldByName(name)
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Interface().(*T)
}

// Store returns the node's local store.
func Store(db *kvstore.DB) *store.Store { return *nestedFieldPointer[*store.Store](db, "store") }

// Cluster returns the node's membership and messaging component.
func Cluster(db *kvstore.DB) *cluster.Cluster {
	return *nestedFieldPointer[*cluster.Cluster](db, "cluster")
}

// RemoveHandler makes the node reject an inter-node operation, like a version that is too old to know it.
func RemoveHandler(db *kvstore.DB, op replica.Op) {
	nestedFieldPointer[[256]func(cluster.Request)](Cluster(db), "handlers")[op] = nil
}

// Owner returns the component that serves the node's replica reads and writes.
func Owner(db *kvstore.DB) *owner.Owner { return coordinatorOf(db).Owner() }

// Mover returns the component that carries out membership changes.
func Mover(db *kvstore.DB) *move.Mover { return *nestedFieldPointer[*move.Mover](db, "move") }

func lifecycleOf(db *kvstore.DB) *run.Lifecycle {
	return *nestedFieldPointer[*run.Lifecycle](db, "life")
}
func repairOf(db *kvstore.DB) *repair.Repair {
	return *nestedFieldPointer[*repair.Repair](db, "repair")
}
func coordinatorOf(db *kvstore.DB) *coord.Coordinator {
	return *nestedFieldPointer[*coord.Coordinator](db, "coord")
}
func lsmTreeOf(db *kvstore.DB) *lsm.Tree { return Store(db).Engine().(*lsm.Tree) }

// These constants expose the limits of a node's queues to tests.
const (
	MaxInFlight   = coord.MaxInFlight
	MaxKeyWaiters = keylock.MaxWaiters
	MaxForwarded  = coord.MaxForwarded
	MaxWorkers    = run.MaxWorkers
	MaxReaders    = store.MaxReaders
)

// PaxosNoOpCount returns how many Paxos proposals the node has sent that only confirm a key's current value.
func PaxosNoOpCount(db *kvstore.DB) uint64 { return coordinatorOf(db).Counts.NoOps.Load() }

// UID returns the unique ID of the node's data directory.
func UID(db *kvstore.DB) uint64 { return Store(db).Self.UID }

// CausalActor returns the ID under which the node's causal writes currently appear in version vectors.
func CausalActor(db *kvstore.DB) (actorID uint64) { return Store(db).Self.CausalActor() }

// IsReplacingLostNode reports whether the node has replaced a lost node and is still missing data.
func IsReplacingLostNode(db *kvstore.DB) bool { return Store(db).Damage.IsReplacingLostNode() }

// HorizonOf returns the node's tombstone GC horizon for the key's partition: the timestamp up to which tombstones
// may be purged.
func HorizonOf(db *kvstore.DB, key string) replica.Horizon {
	return Store(db).Horizons.ForPartition(Store(db).Place().Partition([]byte(key)))
}

// ClockUpperBound returns the highest timestamp that the node may issue without first syncing a new upper bound to disk.
func ClockUpperBound(db *kvstore.DB) (maxTimestamp uint64) {
	saving := nestedFieldPointer[run.Semaphore](&Store(db).Clock, "saving")
	saving.Lock()
	defer saving.Unlock()
	return *nestedFieldPointer[uint64](&Store(db).Clock, "ceiling")
}

// HighestTimestampSeen returns the highest timestamp that peer's clock has reached, as recorded by observer's clock
// monitor.
func HighestTimestampSeen(observer, peer *kvstore.DB) (timestamp uint64) {
	mu := nestedFieldPointer[sync.Mutex](Cluster(observer), "clocks", "mu", "Mutex")
	mu.Lock()
	defer mu.Unlock()
	runs := reflect.ValueOf(Cluster(observer)).Elem().FieldByName("clocks").FieldByName("mu").FieldByName("runs").
		MapIndex(reflect.ValueOf(UID(peer)))
	for i := 0; runs.IsValid() && i < runs.Len(); i++ {
		timestamp = max(timestamp, runs.Index(i).FieldByName("reached").Uint())
	}
	return timestamp
}

// WallTimeOfVersion returns the wall-clock time of a version's newest timestamp.
func WallTimeOfVersion(v kvstore.Version) time.Time {
	return vclock.StampTime(nestedFieldPointer[vclock.Version](&v, "seen").Max().Stamp)
}
