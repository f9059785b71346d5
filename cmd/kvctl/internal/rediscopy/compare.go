package rediscopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore"
)

const (
	// expiryTolerance is how far two expiries may be apart and count as equal. A copy sends an expiry as a duration,
	// so the time that its batch takes shifts it.
	expiryTolerance = 5 * time.Second
	// smallValueBytes is the size up to which the values of a whole page of SCAN fit into chunkBytes.
	smallValueBytes = chunkBytes / scanCount
)

// A Difference is a way in which the two sides disagree about a key.
type Difference int

// A key counts under the first of these that applies.
const (
	OnlyInRedis Difference = iota
	OnlyInKVStore
	DifferentType
	DifferentValue
	DifferentExpiry
	NotCompared
)

// CompareOptions describes a copy, and gives access to its kvstore side.
type CompareOptions struct {
	ReadOptions
	// IsExport is set if kvstore was the source. Keys in groups then count as missing from Redis.
	IsExport bool
	// DefaultTTL returns the TTL that an import gives to a key without an expiry, or 0. It is nil for an export.
	DefaultTTL func(key string) time.Duration
	// ImportLimits are the sizes beyond which an import has refused keys.
	ImportLimits Limits
	Allowed      Allowances

	// Items iterates over the keys in kvstore that begin with Prefix.
	Items iter.Seq2[kvstore.Item, error]
	// FindMissing returns those of the keys that kvstore lacks. It may read the values of the others.
	FindMissing func(ctx context.Context, keys []string) ([]string, error)
	// Progress receives the number of keys of one side that have been compared.
	Progress func(side string, keys int)
	// OnDifference receives each key that differs.
	OnDifference func(kind Difference, key string)
}

// A Comparison is the result of Compare.
type Comparison struct {
	Notes []string
	// WasWritten is set if Redis is known to have been written during the comparison.
	WasWritten bool
	Equal      int
	// LeftOut counts the keys of locks and groups that are not part of the copy.
	LeftOut     int
	Differences [NotCompared + 1]Tally
	// Allowed counts the keys that would be differences without each Allowance.
	Allowed [Missing + 1]Tally
}

// Different returns the number of keys with any difference.
func (c *Comparison) Different() (keys int) {
	for _, t := range c.Differences {
		keys += t.Count
	}
	return keys
}

// A comparer holds the state of one call of Compare.
type comparer struct {
	CompareOptions
	client *Client
	reader *reader
	result Comparison
	// otherDatabases is nil unless InOtherDatabase is allowed.
	otherDatabases []*redis.Client

	// batch holds the items whose keys are about to be read from Redis.
	batch map[string]kvstore.Item
	// largeKeys holds keys whose values in kvstore are too large to read again in bulk, and largeKeyBytes is its size.
	largeKeys     map[string]bool
	largeKeyBytes int
	// maxValueBytes bounds the values in kvstore whose keys are not in largeKeys.
	maxValueBytes int
}

// Compare compares the keys of the server with those of kvstore, and writes to neither. The two sides list their keys
// in different orders, so it scans each in turn and looks the keys up in the other.
func (c *Client) Compare(ctx context.Context, o CompareOptions) (*Comparison, error) {
	p := &comparer{
		CompareOptions: o, client: c,
		batch: map[string]kvstore.Item{}, largeKeys: map[string]bool{}, maxValueBytes: smallValueBytes,
	}
	writesBefore := c.countWrites(ctx)
	if o.Allowed[InOtherDatabase] {
		p.otherDatabases = c.openOtherDatabases(ctx)
	}
	for _, database := range p.otherDatabases {
		defer database.Close()
	}
	p.reader = c.newReader(ctx, o.ReadOptions, new(Tally), p.compareResults)
	if o.IsExport && p.reader.hashes == refuseHashes {
		// An export replaces each hash by one whose fields do not expire, so no expiry can have been lost.
		p.reader.hashes = acceptHashes
		p.result.Notes = append(p.result.Notes, notChecked("whether fields of hashes have their own expiry", errors.New("the server forbids HPTTL")))
	}
	if err := p.compareItems(ctx); err != nil {
		return nil, err
	}
	if err := p.findKeysOnlyInRedis(ctx); err != nil {
		return nil, err
	}
	notes, wasWritten := describeWritesBetween(writesBefore, c.countWrites(ctx))
	p.result.Notes = append(p.result.Notes, notes...)
	p.result.WasWritten = wasWritten
	_, err := c.CheckReplica(ctx)
	return &p.result, err
}

// compareItems looks up each key of kvstore in Redis.
func (p *comparer) compareItems(ctx context.Context) error {
	seen := 0
	size := 0
	for it, err := range p.Items {
		if err != nil {
			return err
		}
		seen++
		p.recordValueSize(it)
		p.batch[it.Key] = it
		size += len(it.Key) + len(it.Value)
		if len(p.batch) < scanCount && size < chunkBytes {
			continue
		}
		if err := p.compareBatch(ctx); err != nil {
			return err
		}
		size = 0
		p.Progress("kvstore", seen)
	}
	return p.compareBatch(ctx)
}

// recordValueSize lets findKeysOnlyInRedis limit its memory, without small batches for the sake of a few large values.
func (p *comparer) recordValueSize(it kvstore.Item) {
	const mapEntryBytes = 48
	switch {
	case len(it.Value) <= p.maxValueBytes:
	case p.largeKeyBytes < chunkBytes:
		p.largeKeys[strings.Clone(it.Key)] = true
		p.largeKeyBytes += len(it.Key) + mapEntryBytes
	default:
		p.maxValueBytes = len(it.Value)
	}
}

func (p *comparer) compareBatch(ctx context.Context) error {
	if err := p.reader.readKeys(ctx, slices.Collect(maps.Keys(p.batch))); err != nil {
		return p.client.explain(err)
	}
	// compareResults has removed the keys that Redis has.
	var onlyInKVStore []string
	for key, it := range p.batch {
		switch entry, unfit := NewEntry(it); {
		case p.isLeftOut(it):
			p.result.LeftOut++
		case p.expiresSoon(it.Expires), unfit == nil && entry.isEmptyCollection():
		case unfit != nil && p.IsExport && p.Allowed[Refused]:
			p.result.Allowed[Refused].Add(key)
		default:
			onlyInKVStore = append(onlyInKVStore, key)
		}
	}
	clear(p.batch)
	return p.client.explain(p.addKeysOnlyInKVStore(ctx, onlyInKVStore))
}

func (p *comparer) isLeftOut(it kvstore.Item) bool {
	_, _, inGroup := kvstore.SplitKey(it.Key)
	return IsLock(it) || (inGroup && !p.IsExport)
}

// compareResults compares what the reader has found in Redis with the items in p.batch, and removes those items.
func (p *comparer) compareResults(results []result) {
	for _, r := range results {
		key := r.key()
		if r.reason == errKeyDenied && p.isLeftOut(p.batch[key]) {
			continue
		}
		switch kind, differs := p.findDifference(p.batch[key], r); {
		case r.reason == errKeyDenied && p.IsExport && p.Allowed[Refused]:
			p.result.Allowed[Refused].Add(key)
		case differs:
			p.addDifference(kind, key)
		default:
			p.result.Equal++
		}
		delete(p.batch, key)
	}
}

func (p *comparer) findDifference(it kvstore.Item, r result) (_ Difference, differs bool) {
	switch _, isSupported := readCommands[r.kind]; {
	case r.reason == errFieldsExpire:
		return DifferentExpiry, true
	case r.reason != nil && r.kind != "" && !isSupported:
		return DifferentType, true
	case r.reason != nil:
		return NotCompared, true
	}
	if string(it.Value) != r.record.Value {
		// Equal counters, sets and maps can be encoded differently, so compare the commands that would create them.
		ours, unfit := NewEntry(it)
		theirs, err := NewEntry(kvstore.NewItem(it.Key, []byte(r.record.Value)))
		if unfit != nil || err != nil || ours.command[0] != theirs.command[0] {
			return DifferentType, true
		}
		if !slices.EqualFunc(ours.command, theirs.command, func(a, b any) bool { return argumentText(a) == argumentText(b) }) {
			return DifferentValue, true
		}
	}
	return DifferentExpiry, !p.isSameExpiry(it.Key, it.Expires, r.record.Expires)
}

// argumentText returns an argument of a command as Redis receives it.
func argumentText(arg any) string {
	if b, ok := arg.([]byte); ok {
		return string(b)
	}
	return fmt.Sprint(arg)
}

func (p *comparer) isSameExpiry(key string, ours, theirs time.Time) bool {
	// An import shortens a TTL to the longest time.Duration, which is 292 years.
	const veryLong = 200 * 365 * 24 * time.Hour
	if theirs.IsZero() && !p.IsExport && p.DefaultTTL(key) != 0 {
		return !ours.IsZero() && p.timeUntil(ours)-expiryTolerance <= p.DefaultTTL(key)
	}
	return ours.Sub(theirs).Abs() <= expiryTolerance || min(p.timeUntil(ours), p.timeUntil(theirs)) > veryLong
}

// expiresSoon reports whether a faithful copy of a key with this expiry may have expired already.
func (p *comparer) expiresSoon(expires time.Time) bool {
	return !expires.IsZero() && p.timeUntil(expires) <= expiryTolerance
}

func (p *comparer) timeUntil(t time.Time) time.Duration { return t.Sub(p.client.Now()) }

// findKeysOnlyInRedis looks up each key of Redis in kvstore.
func (p *comparer) findKeysOnlyInRedis(ctx context.Context) error {
	seen := 0
	var kvstoreErr error
	err := p.client.scan(ctx, p.Prefix, func(ctx context.Context, names []string) error {
		seen += len(names)
		names = slices.DeleteFunc(names, func(name string) bool { return p.largeKeys[name] })
		for keys := range slices.Chunk(names, max(2*chunkBytes/p.maxValueBytes, 1)) {
			var missing []string
			if missing, kvstoreErr = p.FindMissing(ctx, keys); kvstoreErr != nil {
				return kvstoreErr
			}
			if err := p.countUnexpiredKeys(ctx, missing); err != nil {
				return err
			}
		}
		p.Progress("Redis", seen)
		return nil
	})
	return cmp.Or(kvstoreErr, p.client.explain(err))
}

// countUnexpiredKeys counts the keys as being only in Redis, unless they have expired or are about to.
func (p *comparer) countUnexpiredKeys(ctx context.Context, keys []string) error {
	replies, err := readTTLs(ctx, p.client.redis, keys)
	if err != nil {
		return err
	}
	var unexpired []string
	for i, key := range keys {
		const noExpiry = -1
		if ttl, err := replies[i].Int64(); err != nil || ttl == noExpiry || ttl > expiryTolerance.Milliseconds() {
			unexpired = append(unexpired, key)
		}
	}
	return p.addKeysOnlyInRedis(ctx, unexpired)
}
