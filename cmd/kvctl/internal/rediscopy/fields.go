package rediscopy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// This file finds the hashes whose fields have their own expiries, which kvstore cannot keep.

var (
	errFieldsExpire = errors.New("the hash has fields with their own expiry, which would last as long as the hash; " +
		"--drop-field-expiry accepts that")
	errFieldsUnchecked = errors.New("the server forbids HPTTL, so fields with their own expiry could last as long as the hash; " +
		"allow that command, or accept this with --drop-field-expiry")
)

// A hashPolicy says what a reader does about the fields of hashes that may expire.
type hashPolicy int

const (
	acceptHashes hashPolicy = iota
	checkHashes
	// refuseHashes applies if fields may expire, and the server does not say which.
	refuseHashes
)

func (c *Client) chooseHashPolicy(ctx context.Context, o ReadOptions) hashPolicy {
	hashes, isKnown := c.countHashesWithExpiringFields(ctx)
	if o.DropFieldExpiry || (isKnown && hashes == 0) {
		return acceptHashes
	}
	// Any key shows whether the server has the command, and allows it.
	err := c.redis.Do(ctx, "hpttl", o.Prefix+"kvctl", "fields", 1, "kvctl").Err()
	switch {
	case !isErrorReply(err), isKeyDenied(err):
		return checkHashes
	case hashes == 0 && (redis.HasErrorPrefix(err, "unknown command") || redis.HasErrorPrefix(err, "HPTTL is not supported")):
		// The server is an older Redis or kvstore, which have no field expiry. A server that counts such hashes has
		// only renamed the command.
		return acceptHashes
	case redis.IsPermissionError(err), strings.HasPrefix(err.Error(), "ERR "):
		return refuseHashes
	}
	// The error concerns this key or this moment, as WRONGTYPE and LOADING do.
	return checkHashes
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
