package kvstore

import (
	"context"

	"example.com/kvstore/internal/base/group"
)

// A Group names keys that lie together, so that listing them costs what the result costs, however
// large the store is. It is itself an option of Scan:
//
//	mine := kvstore.Group("sessions/" + user)
//	db.Put(ctx, mine.Key(id), token)
//	for item, err := range db.Scan(ctx, mine) { … item.Name() … }
//
// Any string is a group, and there is nothing to create or remove. Groups do not nest: "a" does not
// include "a/b". Names come in no order, and a Batch is no more atomic in a group than elsewhere.
// All keys of a group have the same owners, so keep one below a million keys.
type Group string

func (Group) scanOption() {}

// Key gives the key of a name in the group, which is good for every call. It is binary, and 15 to 31
// bytes longer than group and name together. Do not append to it: g.Key("a") + "x" is in no group.
func (g Group) Key(name string) string { return group.Key(string(g), name) }

// SplitKey is the reverse of Group.Key. It is not ok for any other key.
func SplitKey(key string) (g Group, name string, ok bool) {
	text, name, ok := group.Split(key)
	return Group(text), name, ok
}

// Name is the item's name in its group, or the whole Key if that is in no group.
func (it Item) Name() string {
	if _, name, ok := SplitKey(it.Key); ok {
		return name
	}
	return it.Key
}

// QuoteKey words any key for people, as errors do: `"cart"`, or `"phone" of group "sessions/ann"`.
func QuoteKey(key string) string { return group.Quote(key) }

// DeleteAll deletes the keys of the group that a Scan finds, in batches. It is not atomic: a key that is
// put meanwhile may stay, and after an error some are gone. It is safe to retry.
func (g Group) DeleteAll(ctx context.Context, kv KV, opts ...BatchOption) error {
	const keysAtOnce = 100 // which fit into a Batch however long they are
	var b Batch
	for it, err := range kv.Scan(ctx, g, levelIn(opts, Default)) {
		if err != nil {
			return err
		}
		if b.Delete(it.Key); b.Len() < keysAtOnce {
			continue
		}
		if err := kv.Apply(ctx, &b, opts...); err != nil {
			return err
		}
		b.Reset()
	}
	if b.Len() == 0 {
		return nil
	}
	return kv.Apply(ctx, &b, opts...)
}
