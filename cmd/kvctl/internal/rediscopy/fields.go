package rediscopy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// This file finds the hashes whose fields have their own expiries, which kvstore cannot keep.

var errFieldsExpire = errors.New("the hash has fields with their own expiry, which would last as long as the hash; " +
	"--drop-field-expiry accepts that")

// shouldCheckFields reports whether to ask each hash for expiring fields. It adds a note to found if they may go
// unnoticed.
func (c *Client) shouldCheckFields(ctx context.Context, o ReadOptions, found *Findings) bool {
	hashes, isKnown := c.countHashesWithExpiringFields(ctx)
	if o.DropFieldExpiry || (isKnown && hashes == 0) {
		return false
	}
	// Any key shows whether the server has the command, and allows it.
	err := c.redis.Do(ctx, "hpttl", o.Prefix+"kvctl", "fields", 1, "kvctl").Err()
	switch {
	case !isErrorReply(err), isKeyDenied(err), redis.HasErrorPrefix(err, "WRONGTYPE"):
		return true
	case hashes > 0 && o.Prefix == "":
		found.Notes = append(found.Notes, fmt.Sprintf("warning: %d hashes have fields with their own expiry, which in kvstore last "+
			"as long as their hash; the server forbids HPTTL, which finds them", hashes))
	case hashes > 0 || !redis.HasErrorPrefix(err, "unknown command"):
		found.Notes = append(found.Notes, notChecked("whether fields of hashes have their own expiry, which kvstore does not keep", c.explain(err)))
	}
	return false
}

func (c *Client) countHashesWithExpiringFields(ctx context.Context) (hashes int, isKnown bool) {
	servers, err := c.readInfo(ctx, "keyspace")
	isKnown = err == nil
	for _, info := range servers {
		database := parsePairs(info[fmt.Sprint("db", c.endpoint.Database)], ",", "=")
		// Redis prints the first of these names, and Valkey the second.
		n, err := strconv.Atoi(database["subexpiry"] + database["keys_with_volatile_items"])
		hashes += n
		isKnown = isKnown && err == nil
	}
	return hashes, isKnown
}

// An uncheckedHash is a hash that has been read, except for the expiries of its fields.
type uncheckedHash struct {
	key            key
	record         records.Record
	namesAndValues []string
	// ttl is the reply to PTTL for the whole hash.
	ttl int64
}

// checkFieldExpiries accepts or refuses each of r.uncheckedHashes.
func (r *reader) checkFieldExpiries(ctx context.Context) error {
	hashes := r.uncheckedHashes
	r.uncheckedHashes = nil
	pipe := r.redis.Pipeline()
	replies := make([]*redis.IntSliceCmd, len(hashes))
	for i, h := range hashes {
		var names []string
		for pair := range slices.Chunk(h.namesAndValues, 2) {
			names = append(names, pair[0])
		}
		replies[i] = pipe.HPTTL(ctx, h.key.name, names...)
	}
	if err := execPipeline(ctx, pipe); err != nil {
		return err
	}
	for i, h := range hashes {
		// The TTL of the hash was read a little earlier, so it is higher than that of a field with the same expiry.
		expiresBeforeHash := func(ttl int64) bool { return ttl >= 0 && (h.ttl < 0 || ttl < h.ttl-expiryTolerance.Milliseconds()) }
		switch ttls, err := replies[i].Result(); {
		case err != nil:
			if err := r.handleError(h.key, err); err != nil {
				return err
			}
		case slices.ContainsFunc(ttls, expiresBeforeHash):
			r.refuse(h.key, errFieldsExpire)
		case slices.Contains(ttls, ttlOfMissingKey):
			// A field may have expired since it was read, and must not become permanent.
			r.retry = append(r.retry, h.key)
		default:
			r.accept(h.key, h.record)
		}
	}
	return nil
}
