package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

var (
	// defaultLimits are the limits of a node with default settings, which a dry run assumes.
	defaultLimits = rediscopy.Limits{KeyBytes: 4 << 10, ValueBytes: 1 << 20}
	// highestLimits are the largest key and value sizes that a node can be configured to accept. By default, an
	// import sends every record within these sizes, and lets the nodes enforce their own limits.
	highestLimits = rediscopy.Limits{KeyBytes: 1<<16 - 1, ValueBytes: maxValueBytes}
)

// A redisSource holds the flags of an import from Redis.
type redisSource struct {
	connection *redisFlags
	rediscopy.ReadOptions
	ttlPrefixes []string
	keysFrom    *string
}

func addRedisSourceFlags(cmd *cobra.Command) *redisSource {
	s := new(redisSource)
	f := cmd.Flags()
	f.StringVar(&s.Prefix, "prefix", "", "copy only the Redis keys with this prefix")
	f.Var(sizeFlag(&s.Limits.KeyBytes), "max-key-bytes", "refuse longer Redis keys (default the nodes' limit; 4KiB in a dry run)")
	f.Var(sizeFlag(&s.Limits.ValueBytes), "max-value-bytes", "refuse larger Redis values (default the nodes' limit; 1MiB in a dry run)")
	f.BoolVar(&s.DropFieldExpiry, "drop-field-expiry", false, "accept hashes with expiring fields, which then last as long as their hash")
	f.StringArrayVar(&s.ttlPrefixes, "ttl-prefix", nil, "apply --ttl only to the Redis keys that begin with this `text`; may be repeated")
	s.keysFrom = addKeysFromFlag(cmd)
	s.connection = addRedisFlags(cmd)
	return s
}

// limitsOr returns the limits that the flags give, and the defaults for those that are missing.
func (s *redisSource) limitsOr(defaults rediscopy.Limits) rediscopy.Limits {
	return rediscopy.Limits{
		KeyBytes:   min(cmp.Or(s.Limits.KeyBytes, defaults.KeyBytes), highestLimits.KeyBytes),
		ValueBytes: min(cmp.Or(s.Limits.ValueBytes, defaults.ValueBytes), highestLimits.ValueBytes),
	}
}

// importFromRedis copies the keys of the Redis server at url. A dry run does not connect to the cluster.
func (im *importer) importFromRedis(ctx context.Context, r *remote, url string, s *redisSource) error {
	source, err := s.connection.connectAndLimitMemory(ctx, im.out, url, r.options.Timeout)
	if err != nil {
		return err
	}
	defer source.Close()
	notes, err := source.CheckReplica(ctx)
	if err != nil {
		return err
	}
	printNotes(im.out, notes)
	var list *keyList
	if *s.keysFrom != "" {
		if list, err = openKeyList(ctx, *s.keysFrom, s.Prefix); err != nil {
			return err
		}
		defer list.Close()
		s.Keys = list.keys
	}
	limits := s.limitsOr(defaultLimits)
	handle := im.countBatch
	if !im.dryRun {
		if err := im.connect(ctx, r); err != nil {
			return err
		}
		defer r.Close()
		limits = s.limitsOr(highestLimits)
		handle = im.storeBatch
		useClusterClock(ctx, source, r, im.out)
		im.now = source.Now
		warnIfSameCluster(ctx, source, r, im.out)
	}
	if !im.dryRun && list == nil {
		warnIfDestinationHasKeys(ctx, im.out, "kvstore", r.options.Timeout, func(ctx context.Context) (string, error) {
			return findKey(ctx, r, s.Prefix)
		})
	}
	if im.dryRun && source.Identify(ctx).IsKVStore {
		im.out.notef("not checked: whether the server in the URL, which is kvstore, belongs to the cluster that you are importing into")
	}
	if im.dryRun {
		im.out.notef("a dry run contacts no node; it assumes --max-key-bytes %d and --max-value-bytes %d", limits.KeyBytes, limits.ValueBytes)
		im.out.notef("not checked: whether kvstore has keys that the import would replace; a separate run with --verify compares both sides")
	}
	printNotes(im.out, append(source.CheckSource(ctx), copyCaveat))
	if s.Prefix == "" && im.defaultTTL("") != 0 {
		im.out.notef("warning: --ttl makes every key expire that has no expiry, even a counter; limit it with --prefix or --ttl-prefix")
	}
	s.Limits = limits
	var large rediscopy.Tally
	err = im.handleBatches(ctx, source.Records(ctx, s.ReadOptions, &large), handle)
	if large.Count > 0 {
		im.out.notef("warning: %d sets or hashes have over %d elements, such as %s; kvstore reads and writes each as a whole, "+
			"so large ones are slow", large.Count, rediscopy.LargeElements, strings.Join(quoteExampleKeys(large.Examples), ", "))
	}
	if list != nil && ranToEnd(err) {
		list.noteMissingKeys(im.out, "Redis", im.imported+im.expired+im.refused)
	}
	if err == nil && im.imported+im.expired == 0 {
		selectPrefix(s.Prefix).warnIfPattern(im.out)
	}
	return cmp.Or(err, im.out.printResult(im.summary()))
}

// findKey returns a key of the cluster that begins with prefix and is in no group, or "".
func findKey(ctx context.Context, r *remote, prefix string) (string, error) {
	status, err := r.Status(ctx)
	if err != nil {
		return "", err
	}
	// A node would log a forbidden scan, and count it towards an alert.
	overlaps := func(readable string) bool {
		return strings.HasPrefix(prefix, readable) || strings.HasPrefix(readable, prefix)
	}
	if status.Readable != nil && !slices.ContainsFunc(status.Readable, overlaps) {
		return "", errors.New("the grant may not read them")
	}
	for it, err := range r.Scan(ctx, kvstore.Prefix(prefix), kvstore.KeysOnly) {
		if err != nil {
			return "", err
		}
		if !groupHasPrefix(it.Key, "") {
			return strings.Clone(it.Key), nil
		}
	}
	return "", nil
}

func (im *importer) countBatch(_ context.Context, batch []records.Record) error {
	im.imported += len(batch)
	im.printProgress()
	return nil
}
