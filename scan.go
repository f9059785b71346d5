package kvstore

import (
	"cmp"
	"context"
	"iter"
	"strings"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/owner"
)

type prefixOption string

func (prefixOption) scanOption() {}

// Prefix lets a Scan give the keys that begin with p only. The scan still reads
// every key of the cluster, since the order is that of hashes. Keys that are to be listed belong in a Group.
//
// Beside a Group it gives the keys of the group whose names begin with p. The owners then read that group, and
// send only those keys.
func Prefix(p string) ScanOption { return prefixOption(p) }

// KeysOnly lets a Scan leave the values out, which the owners then do not send. It gives the same items
// otherwise, with version and expiry. Their Value is nil, and so is that of their siblings.
const KeysOnly detailOption = detailOption(owner.Keys)

// statesOnly is for package bridge, which documents it.
const statesOnly = detailOption(owner.States)

type detailOption owner.Detail

func (detailOption) scanOption() {}

// buildScanQuery gives what the options of a scan ask for. call is their CallOf.
func buildScanQuery(call *Call, opts []ScanOption) coord.Query {
	q := coord.Query{Prefix: strings.TrimSuffix(call.Prefix, call.NamePrefix), NamePrefix: call.NamePrefix, After: string(call.Cursor)}
	for _, o := range opts {
		if detail, ok := o.(detailOption); ok {
			q.Detail = owner.Detail(detail)
		}
	}
	return q
}

// Scan gives every key that has a value, or those of a Group, once, in the order of tokens, which
// is no order that the keys show. A key that is there from the beginning of the scan to its
// end is among them; one that comes or goes meanwhile may be. What is read meets the
// level in opts, else Options.Read, as if by Get.
//
// After any error but ErrDataLoss, which all come with an item that is not Found, the
// scan ends. A new one with the Cursor of the last item goes on where it was. Each page of the scan
// takes at most MaxRequest.
//
// ErrDataLoss ends no scan: it stands for the keys of a partition that no owner can
// read, or the rest of them. A caller that goes on gets those behind them.
func (db *DB) Scan(ctx context.Context, opts ...ScanOption) iter.Seq2[Item, error] {
	call, bad := CallOf(opts)
	query := buildScanQuery(&call, opts)
	query.ShortStart = true
	return func(yield func(Item, error) bool) {
		level, err := nonStrongLevel("scans", call.Level, db.opts.Read)
		if err = cmp.Or(bad, err); err != nil {
			yield(Item{}, err)
			return
		}
		for scan := db.coord.NewScan(coord.Level(level), query); ; {
			watch := db.startStopwatch(callScan, level)
			items, more, err := nextPage(ctx, db, scan, itemSlices.Get, setItem)
			watch.stop()
			for i := range items {
				if !yield(items[i], nil) {
					return
				}
			}
			itemSlices.Put(items)
			if (err != nil && !yield(Item{}, err)) || !more {
				return
			}
		}
	}
}

// nextPage gives what set makes of the items of a scan's next page, in a slice from alloc. It is the call that Close
// waits for, not the caller's loop.
func nextPage[T any](ctx context.Context, db *DB, scan *coord.Scan, alloc func(n int) []T, set func(*T, *Item)) (page []T, more bool, err error) {
	if err := db.beginCall(ctx); err != nil {
		return nil, false, err
	}
	defer db.life.Calls.Leave()
	records, more, err := scan.Page(ctx)
	defer coord.FreePage(records)
	if len(records) > 0 {
		page = alloc(len(records))[:0]
	}
	var it Item
	for i := range records {
		var bad error
		it, bad = db.scannedItem(&records[i], scan.Detail())
		if bad != nil {
			return nil, false, bad
		}
		if it.found {
			page = page[:len(page)+1]
			set(&page[len(page)-1], &it)
		}
	}
	return page, more, db.toPublicError(err)
}

func setItem(dst, it *Item) { *dst = *it }

func newItems(n int) []Item { return make([]Item, n) }

// scannedItem makes the item of a record that may be abridged.
func (db *DB) scannedItem(r *coord.Scanned, detail owner.Detail) (it Item, err error) {
	resolver := db.opts.Conflicts
	if detail != owner.Values && resolver.merge != nil {
		resolver.merge = func(newest, _ []byte) []byte { return newest } // The user's function needs whole values.
	}
	it, err = resolver.itemFromRecord(r.Key, r.Record, db.cluster.Time)
	if detail == owner.Keys {
		it.Value = nil
		for i := range it.siblings {
			it.siblings[i].Value = nil
		}
	}
	return it, err
}

// A Page is one step of a scan. Its work is bounded, however few of the keys have the prefix or a
// value, so it may have no items.
type Page struct {
	Items []Item
	// Next is the token at which the scan goes on, unless the page is the Last. A new scan from
	// there may give the last item again.
	Next uint64
	// Full says that the page ended because it had read all that one page may, and not at the
	// end of some partitions.
	Full, Last bool
}

// Pages is Scan for callers that have to stop after some work, even if that has found nothing. It
// begins at a token, the ring.Token of a key, or at the Cursor in opts if that is further. A page
// that comes with an error has no items.
func (db *DB) Pages(ctx context.Context, from uint64, opts ...ScanOption) iter.Seq2[Page, error] {
	call, bad := CallOf(opts)
	query := buildScanQuery(&call, opts)
	return func(yield func(Page, error) bool) {
		if bad != nil {
			yield(Page{Last: true}, bad)
			return
		}
		scan := db.coord.NewScan(coord.Level(cmp.Or(call.Level, db.opts.Read)), query)
		scan.Resume(from)
		for {
			before, _ := scan.Position()
			watch := db.startStopwatch(callScan, call.Level)
			items, more, err := nextPage(ctx, db, scan, newItems, setItem)
			watch.stop()
			after, next := scan.Position()
			if !yield(Page{Items: items, Next: next, Full: after != before, Last: !more}, err) || !more {
				return
			}
		}
	}
}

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
	for it, err := range kv.Scan(ctx, g, levelFromOptions(opts, Default)) {
		if err != nil {
			return err
		}
		b.Delete(it.Key)
		if b.Len() < keysAtOnce {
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
