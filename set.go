package kvstore

import (
	"context"
	"errors"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/wire"
)

// A Set is a set of byte strings that any node can modify. Elements added on either side of a network split are all
// present when it heals. If an element is added and removed concurrently, the add wins. [DB.Delete] empties a set,
// and removing the last element deletes its key, unless the key has an expiry.
//
// A Set is a cheap handle and caches no data.
type Set struct{ at crdtLocation }

// Set returns the set at key.
func (db *DB) Set(key string) Set { return crdtFactory{db}.Set(key) }

// Add adds an element of at most crdt.MaxNameBytes (4 KiB) to the set. It has the same options and errors as
// [Set.Update].
func (s Set) Add(ctx context.Context, element string, opts ...ChangeOption) error {
	return s.Update(ctx, []string{element}, nil, opts...)
}

// Remove removes an element from the set. It has the same options and errors as [Set.Update].
func (s Set) Remove(ctx context.Context, element string, opts ...ChangeOption) error {
	return s.Update(ctx, nil, []string{element}, opts...)
}

// Update adds and removes elements in one write. It uses the consistency level in opts, or Options.Write by
// default. It removes only elements that it has read; see [DB.Mutate]. An element in both lists ends up in the set.
// Update is safe to retry.
//
// Besides the errors of [DB.Update], it returns these, in which case it has no effect:
//   - ErrWrongType if the key holds another type.
//   - ErrInvalid if an element is too long.
//   - ErrValueTooLarge if the change or the grown set would exceed Options.MaxValueBytes, counting 11 extra bytes
//     per element. A set that concurrent changes made too large can still be read and shrunk.
//
// Each Update reads and rewrites the whole set, so spread a large set over several keys. Removed elements take no
// space. Each node that recently coordinated an Update adds about 16 bytes.
func (s Set) Update(ctx context.Context, add, remove []string, opts ...ChangeOption) error {
	s.at.growStackIfDBIsInProcess()
	return applyMutation(ctx, s.at, crdt.Mutation{Add: add, Drop: remove}, opts)
}

// Elements returns the set's elements in ascending order. It reads at the consistency level in opts, or at
// Options.Read by default. An absent key is an empty set, not an error. Besides the other errors of Get, it can
// return ErrWrongType.
func (s Set) Elements(ctx context.Context, opts ...GetOption) ([]string, error) {
	state, err := s.at.readState(ctx, opts)
	return state.Elements(), err
}

// Contains reports whether an element is in the set. Its cost grows with the set, because a node reads all of it.
//
// A remote client normally receives only the answer. It fetches the whole set if the set has siblings or is a field
// of a map, or if the client is wrapped by [MergeableBy] or recorded by kvtest.
func (s Set) Contains(ctx context.Context, element string, opts ...GetOption) (bool, error) {
	it, membership, err := s.askContainsOrFetchSet(ctx, element, opts)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, err
	}
	if membership != wire.NotSearched {
		return membership == wire.ElementPresent, nil
	}
	if s.at.kind == crdt.SetKind {
		s.at.only = element
	}
	state, err := s.at.stateFromItem(it)
	return state.Contains(element), err
}

// A remoteSetSearcher is a Mutator that can have a remote node search a set. Package client implements it.
type remoteSetSearcher interface {
	SearchSet(ctx context.Context, key, element string, opts []GetOption) (Item, wire.SetContainsResult, error)
}

// askContainsOrFetchSet asks a remote node whether the set contains element, if the set's backend supports that. Otherwise it
// returns the key's item and wire.NotSearched, and the caller must search the item.
func (s Set) askContainsOrFetchSet(ctx context.Context, element string, opts []GetOption) (Item, wire.SetContainsResult, error) {
	if remote, ok := s.at.mutator.(remoteSetSearcher); ok && len(element) <= crdt.MaxNameBytes {
		return remote.SearchSet(ctx, s.at.key, element, opts)
	}
	it, err := s.at.getItem(ctx, opts)
	return it, wire.NotSearched, err
}
