// Package cart implements a shopping cart that survives a network partition. Both sides keep accepting changes,
// which are merged when the network heals.
//
// A cart is a sorted list of lines, and two carts merge to the union of their lines. A removed line is marked
// instead of deleted, because the other side would otherwise bring it back.
package cart

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"example.com/kvstore"
)

// Options configures a node that stores carts. Reads and writes need only one replica, so both sides of a network
// partition stay available. Conflicting writes are merged.
var Options = kvstore.Options{Read: kvstore.One, Write: kvstore.One, Conflicts: kvstore.MergeFunc(Merge)}

// Merge returns the union of two carts.
func Merge(a, b []byte) []byte {
	lines := append(bytes.Split(a, []byte("\n")), bytes.Split(b, []byte("\n"))...)
	slices.SortFunc(lines, bytes.Compare)
	return bytes.TrimLeft(bytes.Join(slices.CompactFunc(lines, bytes.Equal), []byte("\n")), "\n")
}

// Add puts a line into a cart.
func Add(ctx context.Context, db *kvstore.DB, cart, line string) error {
	_, err := db.Update(ctx, cart, func(it kvstore.Item) ([]byte, error) { return Merge(it.Value, []byte(line)), nil })
	return err
}

// Remove removes a line from a cart permanently.
func Remove(ctx context.Context, db *kvstore.DB, cart, line string) error {
	return Add(ctx, db, cart, "-"+line)
}

// Lines returns the contents of a cart, read at the given consistency level.
func Lines(ctx context.Context, db *kvstore.DB, cart string, level kvstore.Consistency) ([]string, error) {
	it, err := db.Get(ctx, cart, level)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	all := strings.Split(string(it.Value), "\n")
	removed := func(l string) bool { return strings.HasPrefix(l, "-") || slices.Contains(all, "-"+l) }
	return slices.DeleteFunc(slices.Clone(all), removed), nil
}
