package rediscopy

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// This file decides which keys that only one side has are expected after a copy.

// An Allowance is a reason to accept a key that only one side has.
type Allowance int

// A key counts under the first of these that applies and is allowed.
const (
	// Refused accepts a key that the copy refuses.
	Refused Allowance = iota
	// InOtherDatabase accepts a key that is only in kvstore after an import, if another database has it.
	InOtherDatabase
	// Extra accepts any key that only the destination has.
	Extra
	// Missing accepts any key that only the source has.
	Missing
)

// Allowances holds whether each Allowance applies.
type Allowances [Missing + 1]bool

// Excuses returns the kind of difference that a can accept.
func (a Allowance) Excuses(isExport bool) Difference {
	isAtSource := a == Refused || a == Missing
	if isAtSource == isExport {
		return OnlyInKVStore
	}
	return OnlyInRedis
}

// addDifference counts a key as different, unless all keys that only its side has are allowed.
func (p *comparer) addDifference(kind Difference, key string) {
	for _, a := range []Allowance{Extra, Missing} {
		if p.Allowed[a] && a.Excuses(p.IsExport) == kind {
			p.result.Allowed[a].Add(key)
			return
		}
	}
	p.result.Differences[kind].Add(key)
	p.OnDifference(kind, key)
}

// addKeysOnlyInRedis counts keys that kvstore lacks. To find those that an import refuses, it reads them as one would.
func (p *comparer) addKeysOnlyInRedis(ctx context.Context, keys []string) error {
	if p.IsExport || !p.Allowed[Refused] {
		for _, key := range keys {
			p.addDifference(OnlyInRedis, key)
		}
		return nil
	}
	count := func(results []result) {
		for _, r := range results {
			if r.reason != nil && r.reason != errKeepsChanging {
				p.result.Allowed[Refused].Add(r.key())
			} else {
				p.addDifference(OnlyInRedis, r.key())
			}
		}
	}
	r := *p.reader
	r.limits = p.ImportLimits
	r.emit = count
	return r.readKeys(ctx, keys)
}

// key returns the key of a record or a refusal.
func (r result) key() string {
	if refusal, ok := r.err.(*records.Refusal); ok {
		return refusal.Key
	}
	return r.record.Key
}

// addKeysOnlyInKVStore counts keys that the database in the URL lacks.
func (p *comparer) addKeysOnlyInKVStore(ctx context.Context, keys []string) error {
	for _, database := range p.otherDatabases {
		replies, err := readTTLs(ctx, database, keys)
		if err != nil {
			return err
		}
		var rest []string
		for i, key := range keys {
			if ttl, err := replies[i].Int64(); err == nil && ttl != ttlOfMissingKey {
				p.result.Allowed[InOtherDatabase].Add(key)
			} else {
				rest = append(rest, key)
			}
		}
		keys = rest
	}
	for _, key := range keys {
		p.addDifference(OnlyInKVStore, key)
	}
	return nil
}

// readTTLs returns the reply to PTTL for each key. The caller must check each for an error.
func readTTLs(ctx context.Context, server redis.Cmdable, keys []string) ([]*redis.Cmd, error) {
	pipe := server.Pipeline()
	replies := make([]*redis.Cmd, len(keys))
	for i, key := range keys {
		replies[i] = pipe.Do(ctx, "pttl", key)
	}
	return replies, execPipeline(ctx, pipe)
}

// openOtherDatabases returns a client for each other database of the server that may have keys. The caller must
// close them.
func (c *Client) openOtherDatabases(ctx context.Context) (databases []*redis.Client) {
	if _, isCluster := c.redis.(*redis.ClusterClient); isCluster {
		return nil
	}
	for _, number := range c.databaseNumbers(ctx) {
		if number == c.endpoint.Database {
			continue
		}
		options := c.options.Simple()
		options.DB = number
		database := redis.NewClient(options)
		// The first command selects the database, which may not exist or be forbidden.
		if err := database.PTTL(ctx, "kvctl").Err(); isErrorReply(err) && !isKeyDenied(err) {
			database.Close()
			continue
		}
		databases = append(databases, database)
	}
	return databases
}

// databaseNumbers returns the databases that have keys or, if the server forbids INFO, those of a default server.
func (c *Client) databaseNumbers(ctx context.Context) (numbers []int) {
	const defaultDatabases = 16
	servers, err := c.readInfo(ctx, "keyspace")
	if err != nil {
		for number := range defaultDatabases {
			numbers = append(numbers, number)
		}
	}
	for _, info := range servers {
		for name := range info {
			if number, err := strconv.Atoi(strings.TrimPrefix(name, "db")); err == nil {
				numbers = append(numbers, number)
			}
		}
	}
	slices.Sort(numbers)
	return numbers
}
