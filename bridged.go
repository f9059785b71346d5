package kvstore

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/replica"
)

// bridged is a DB as package bridge gives it to contrib/resp.
type bridged struct{ db *DB }

var _ bridge.Node[Item, Consistency] = bridged{}

func init() {
	archive.ItemOf = func(r *replica.KeyRecord, at time.Time) (any, error) {
		rec := r.Record
		rec.Value = bytes.Clone(rec.Value)
		return LastWriterWins.item(string(r.Key), rec, func() time.Time { return at })
	}
	bridge.Wrap = func(db any) any { return bridged{db.(*DB)} }
	cluster.ViewOf = func(db any) *cluster.View { return bridged{db.(*DB)}.View() }
}

func (b bridged) View() *cluster.View { return b.db.cluster.View() }

func (b bridged) Step(ctx context.Context, key string, step *coord.Step, fn func(Item) ([]byte, error), level Consistency) error {
	_, err := b.db.update(ctx, coord.Write{Key: key, Options: coord.Options{Level: coord.Level(level)}, Step: step}, fn)
	return err
}

func (b bridged) ReadBase(ctx context.Context, key string, level Consistency) (Item, error) {
	db := b.db
	if err := db.checkKey(key); err != nil {
		return Item{Key: key}, err
	}
	if err := db.enter(ctx); err != nil {
		return Item{Key: key}, err
	}
	defer db.life.Calls.Leave()
	base, err := db.coord.ReadBase(ctx, key, &coord.Options{Level: coord.Level(cmp.Or(level, db.opts.Write))})
	if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	return db.item(key, base)
}

func (b bridged) Mutate(ctx context.Context, key string, m crdt.Mutation, level Consistency) (Item, error) {
	return b.db.mutateAndGet(ctx, coord.Write{Key: key, Mutation: &m, StrictType: true}, level)
}
