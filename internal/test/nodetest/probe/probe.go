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

// field gives the address of a field, exported or not, below the struct that p points to. It
// panics if there is none of that type.
func field[T any](p any, names ...string) *T {
	v := reflect.ValueOf(p)
	for _, name := range names {
		v = reflect.Indirect(v).FieldByName(name)
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Interface().(*T)
}

// Store is that of a node.
func Store(db *kvstore.DB) *store.Store { return *field[*store.Store](db, "store") }

// Cluster is that of a node.
func Cluster(db *kvstore.DB) *cluster.Cluster { return *field[*cluster.Cluster](db, "cluster") }

// ForgetOperation has a node refuse an operation between nodes, as a version does that is too old to know it.
func ForgetOperation(db *kvstore.DB, op replica.Op) {
	field[[256]func(cluster.Request)](Cluster(db), "handlers")[op] = nil
}

// Owner is that of a node.
func Owner(db *kvstore.DB) *owner.Owner { return coordOf(db).Owner() }

// Mover is the part of a node that changes the members.
func Mover(db *kvstore.DB) *move.Mover { return *field[*move.Mover](db, "move") }

func lifeOf(db *kvstore.DB) *run.Life           { return *field[*run.Life](db, "life") }
func repairOf(db *kvstore.DB) *repair.Repair    { return *field[*repair.Repair](db, "repair") }
func coordOf(db *kvstore.DB) *coord.Coordinator { return *field[*coord.Coordinator](db, "coord") }
func tree(db *kvstore.DB) *lsm.Tree             { return Store(db).Engine().(*lsm.Tree) }

// Bounds of the queues of a node.
const (
	MaxInFlight   = coord.MaxInFlight
	MaxKeyWaiters = keylock.MaxWaiters
	MaxForwarded  = coord.MaxForwarded
	MaxWorkers    = run.MaxWorkers
	MaxReaders    = store.MaxReaders
)

// Seals is how many seals a node has sent.
func Seals(db *kvstore.DB) uint64 { return coordOf(db).Counts.Seals.Load() }

// UID is that of a node's directory.
func UID(db *kvstore.DB) uint64 { return Store(db).Self.UID }

// CausalActor is the present actor of a node's causal writes.
func CausalActor(db *kvstore.DB) uint64 { return Store(db).Self.CausalActor() }

// Replacing reports whether a node took a lost one's place and lacks data.
func Replacing(db *kvstore.DB) bool { return Store(db).Damage.Replacing() }

// HorizonOf is what a node knows of the horizon of a key.
func HorizonOf(db *kvstore.DB, key string) replica.Horizon {
	return Store(db).Horizons.At(Store(db).Place().Partition([]byte(key)))
}

// Ceiling is the highest stamp that a node may issue without a sync.
func Ceiling(db *kvstore.DB) uint64 {
	saving := field[run.Semaphore](&Store(db).Clock, "saving")
	saving.Lock()
	defer saving.Unlock()
	return *field[uint64](&Store(db).Clock, "ceiling")
}

// Reached is the highest stamp that one node remembers of another.
func Reached(at, of *kvstore.DB) (reached uint64) {
	mu := field[sync.Mutex](Cluster(at), "clocks", "mu", "Mutex")
	mu.Lock()
	defer mu.Unlock()
	starts := reflect.ValueOf(Cluster(at)).Elem().FieldByName("clocks").FieldByName("mu").FieldByName("starts").MapIndex(reflect.ValueOf(UID(of)))
	for i := 0; starts.IsValid() && i < starts.Len(); i++ {
		reached = max(reached, starts.Index(i).FieldByName("reached").Uint())
	}
	return reached
}

// StampedAt is the time that the stamp of a write tells.
func StampedAt(v kvstore.Version) time.Time {
	return vclock.StampTime(field[vclock.Version](&v, "seen").Max().Stamp)
}
