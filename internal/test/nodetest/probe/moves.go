package probe

import (
	"example.com/kvstore"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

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
