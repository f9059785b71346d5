package kvstore

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/settings"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/replica"
)

// This file implements the hooks in package bridge, which give the project's other packages access to a DB's
// unexported parts.

func init() {
	bridge.UnwrapDB = unwrapDB
	bridge.UnwrapOptions = func(options any) bridge.Options { return bridgedOptions{options.(*Options)} }
	bridge.StatusAdvice = func(status any) string { return status.(*Status).adviceWithoutFieldWarnings() }
	bridge.RecordToItem = copyRecordToItem
	bridge.MutatorField = mutatorFieldOfCRDT
	bridge.StatesOnlyOption = crdtStatesOnly
	cluster.ViewOf = func(db any) *cluster.View { return bridgedDB{db.(*DB)}.View() }
}

// unwrapDB returns the internals of a *DB or of a type that embeds one, and nil for any other store.
func unwrapDB(store any) bridge.DB {
	if db, ok := store.(interface{ bridged() bridgedDB }); ok {
		return db.bridged()
	}
	return nil
}

// copyRecordToItem converts r to an Item that shares no memory with it. Expiry is evaluated at the given time.
func copyRecordToItem(r *replica.KeyRecord, at time.Time) (item any, err error) {
	rec := r.Record
	rec.Value = bytes.Clone(rec.Value)
	return LastWriterWins.itemFromRecord(string(r.Key), rec, func() time.Time { return at })
}

// mutatorFieldOfCRDT returns a pointer to the Mutator inside a *Counter, *Set or *Map.
func mutatorFieldOfCRDT(counterSetOrMap any) (mutator any) {
	switch v := counterSetOrMap.(type) {
	case *Counter:
		return &v.at.mutator
	case *Set:
		return &v.at.mutator
	case *Map:
		return &v.at.mutator
	}
	return nil
}

type bridgedOptions struct{ o *Options }

var _ bridge.Options = bridgedOptions{}

func (b bridgedOptions) GiveDoubts(loaderWarnings *settings.Warnings) {
	b.o.loaderWarnings = loaderWarnings
}

func (b bridgedOptions) UpToFormat(maxClusterFormat int) { b.o.maxClusterFormat = maxClusterFormat }

// bridgedDB exposes a DB's internals to the project's other packages. It implements bridge.DB and bridge.Node.
type bridgedDB struct{ db *DB }

var _ bridge.Node[Item, Consistency] = bridgedDB{}

func (db *DB) bridged() bridgedDB { return bridgedDB{db} }

func (b bridgedDB) Member() bridge.Member { return b.db }

func (b bridgedDB) Judge() *access.Authorizer { return b.db.access }

func (b bridgedDB) View() *cluster.View { return b.db.cluster.View() }

func (b bridgedDB) MaxValueBytes() int { return b.db.opts.MaxValueBytes }

func (b bridgedDB) Hold() { b.db.cluster.BeginSendBatch() }

func (b bridgedDB) Release() { b.db.cluster.EndSendBatch() }

func (b bridgedDB) Step(ctx context.Context, key string, step *coord.Step, fn func(Item) ([]byte, error), level Consistency) error {
	_, err := b.db.update(ctx, coord.Write{Key: key, Options: coord.Options{Level: coord.Level(level)}, Step: step}, fn)
	return err
}

func (b bridgedDB) ReadBase(ctx context.Context, key string, level Consistency) (Item, error) {
	db := b.db
	if err := db.checkKey(key); err != nil {
		return Item{Key: key}, err
	}
	if err := db.beginCall(ctx); err != nil {
		return Item{Key: key}, err
	}
	defer db.life.Calls.Leave()
	base, err := db.coord.ReadBeforeWrite(ctx, key, &coord.Options{Level: coord.Level(cmp.Or(level, db.opts.Write))})
	if err != nil {
		return Item{Key: key}, db.toPublicError(err)
	}
	return db.itemFromRecord(key, base)
}

func (b bridgedDB) Mutate(ctx context.Context, key string, m crdt.Mutation, level Consistency) (Item, error) {
	return b.db.mutateAndGet(ctx, &coord.Write{Key: key, Mutation: &m, StrictType: true}, level)
}
