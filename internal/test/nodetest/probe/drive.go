package probe

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/merkle"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
	"example.com/kvstore/vclock"
)

// RaiseFence raises a member's fence, as a promise for a join does, and gives
// what lowers it.
func RaiseFence(db *kvstore.DB) (lower func()) {
	Store(db).JoinFence.Raise()
	return Store(db).JoinFence.Lower
}

// Observe has a node take in the stamps of a record from elsewhere.
func Observe(db *kvstore.DB, r replica.Record) error { return Store(db).Clock.ObserveRecord(&r) }

// Stamp issues a stamp for nothing.
func Stamp(db *kvstore.DB) {
	if _, err := Store(db).Clock.Next(context.Background(), 0, run.Now().Add(time.Second)); err != nil {
		panic(err)
	}
}

// Miss has a node keep a write of a key for an owner, as if that had missed it.
func Miss(db *kvstore.DB, key string, owner uint64) {
	rec := replica.Record{Dot: vclock.Dot{Stamp: Store(db).Clock.Now(), Actor: 1}, Value: []byte("v")}
	(*field[*hints.Hints](db, "hints")).KeepHere(replica.KeyRecord{Key: []byte(key), Record: rec}, []uint64{owner})
}

// Strain has a node find that a client's write to its disk took so long.
func Strain(db *kvstore.DB, took time.Duration) {
	t := &Store(db).Throttle
	t.Began(run.Now(), nil)
	t.Ended(run.Now().Add(-took), nil, nil)
}

// Charge has a node count so many bytes of background work.
func Charge(db *kvstore.DB, bytes int) { Store(db).Throttle.Charge(pace.Routine, bytes) }

// TakeRound carries a node that is alone through a round for all partitions, repeats
// its last step, and gives what came of each.
func TakeRound(db *kvstore.DB) (statuses []replica.Status) {
	v := Cluster(db).View()
	life := lifeOf(db)
	m := replica.RoundStep{Epoch: v.Number, Round: 1, Owners: []uint64{UID(db)}, Partitions: v.Owned, Horizon: vclock.NewStamp(life.Clock().Add(-life.MaxRequest))}
	for _, m.Step = range []byte{replica.RoundPromise, replica.RoundMerge, replica.RoundRecord, replica.RoundRecord} {
		reply, _ := repairOf(db).AskStep(UID(db), m)
		statuses = append(statuses, reply.Status)
	}
	return statuses
}

// DriveRounds has a node drive the rounds that are its own now.
func DriveRounds(db *kvstore.DB) (failed []error) {
	v := Cluster(db).View()
	for _, g := range repairOf(db).Driven(v) {
		failed = append(failed, repairOf(db).Round(v, g))
	}
	return failed
}

// AddLate adds an element to the set at a key, of which it has read what was deleted and
// forgotten before it writes.
func AddLate(db *kvstore.DB, key, element string) error {
	ctx := context.Background()
	base, err := coordOf(db).Get(ctx, key, coord.Quorum)
	if err = cmp.Or(err, Forget(db, key)); err != nil {
		return err
	}
	_, failed := coordOf(db).MutateCausal(ctx, coord.Write{Key: key, Mutation: &crdt.Mutation{Kind: crdt.SetKind, Add: []string{element}}, Options: coord.Options{Level: coord.LocalQuorum}}, base.Record)
	return failed
}

// Exchange runs one routine exchange with each peer and gives the bytes moved.
func Exchange(db *kvstore.DB) (bytes int, err error) {
	v := Cluster(db).View()
	for _, n := range v.Nodes {
		if !n.Local() && v.Shared(n.UID).Len() > 0 {
			r, err := repairOf(db).Exchange(lifeOf(db).Context(), n.UID, repair.Piece{Purpose: repair.Routine, AboveHorizon: true})
			if err != nil {
				return 0, err
			}
			bytes += r.Bytes
		}
	}
	return bytes, nil
}

// ExchangeWith has a node compare the partition of a key with another one, and then ask
// that one for it without looking at who owns it.
func ExchangeWith(db *kvstore.DB, uid uint64, key string) (err, answer error) {
	v := Cluster(db).View()
	partitions := v.Ring.NewSet(uint32(v.Partition([]byte(key))))
	_, err = repairOf(db).Exchange(lifeOf(db).Context(), uid, repair.Piece{Partitions: partitions})
	q := replica.OpenExchange{To: uid, Epoch: v.Number, From: UID(db), Range: merkle.Range{Hi: store.LastToken},
		Floors: replica.FloorRuns(Store(db).Horizons.Dots()), Partitions: partitions}
	return err, (<-Cluster(db).Ask(v.Node(uid), replica.OpExchange, q.Append(nil), nil, run.Now().Add(time.Second))).Err
}

// Lag remembers a node's epoch. lag puts the node back into it, until catchUp.
func Lag(db *kvstore.DB) (lag func() (catchUp func())) {
	view := field[atomic.Pointer[cluster.View]](Cluster(db), "view")
	place := field[atomic.Pointer[store.Place]](Store(db), "place")
	remembered := *view.Load()
	return func() func() {
		old := remembered
		*field[chan struct{}](&old, "replaced") = make(chan struct{})
		place.Store(old.Place)
		newer := view.Swap(&old)
		return func() {
			place.Store(newer.Place)
			close(*field[chan struct{}](view.Swap(newer), "replaced"))
		}
	}
}

// EnterEpoch has a node enter its epoch once more, and stay in the middle of that until end.
func EnterEpoch(db *kvstore.DB) (end func()) {
	chain := slices.Repeat([]*topology.Epoch{Store(db).Place().Epoch}, int(Store(db).Place().Number))
	step := make(chan struct{})
	go func() {
		defer close(step)
		_ = Store(db).Enter(chain, nil, func() {
			step <- struct{}{}
			step <- struct{}{}
		})
	}()
	<-step
	return func() {
		<-step
		<-step
	}
}

// A Place is an epoch and a node's part in it.
type Place = store.Place

// Erase is Lose, and the key is really gone from the node's copy.
func Erase(db *kvstore.DB, key string) error {
	if err := tree(db).DropRange(ring.Token(key), ring.Token(key)); err != nil {
		return err
	}
	_, err := Lose(db, key)
	return err
}

// KeepHint has a node keep a record, however old, for an owner.
func KeepHint(db *kvstore.DB, r replica.KeyRecord, owner uint64) {
	(*field[*hints.Hints](db, "hints")).KeepHere(r, []uint64{owner})
}

// KeepCounted has a node keep a counted hint of a key for a member, stamped so far ahead, and gives whether it has.
func KeepCounted(db *kvstore.DB, key string, member uint64, ahead time.Duration) replica.Status {
	rec := replica.Record{Dot: vclock.Dot{Stamp: Store(db).Clock.In(ahead), Actor: 1}, Value: []byte("v")}
	kept := make(chan replica.Status, 1)
	(*field[*hints.Hints](db, "hints")).Count(Store(db).Place().Number, replica.KeyRecord{Key: []byte(key), Record: rec},
		[]uint64{member}, func(s replica.Status) { kept <- s })
	return <-kept
}

// RoundByHand plans a round for the partitions of a node's first group. It gives what has an owner do one step of it.
func RoundByHand(db *kvstore.DB) (step func(owner *kvstore.DB, step byte) error) {
	v := Cluster(db).View()
	life := lifeOf(db)
	g := v.Groups()[0]
	m := replica.RoundStep{Epoch: v.Number, Round: 1, Owners: g.Owners, Partitions: g.Partitions,
		Horizon: Store(db).Clock.In(-life.MaxRequest - life.MaxClockOffset)}
	return func(owner *kvstore.DB, step byte) error {
		m.Step = step
		_, err := repairOf(owner).AskStep(UID(owner), m)
		return err
	}
}
