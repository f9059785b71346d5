package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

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
	prefix     string
	limits     rediscopy.Limits
}

func addRedisSourceFlags(cmd *cobra.Command) *redisSource {
	s := new(redisSource)
	f := cmd.Flags()
	f.StringVar(&s.prefix, "prefix", "", "only the Redis keys that begin with this")
	f.Var(sizeFlag(&s.limits.KeyBytes), "max-key-bytes", "refuse longer Redis keys (default the nodes' limit; 4KiB in a dry run)")
	f.Var(sizeFlag(&s.limits.ValueBytes), "max-value-bytes", "refuse larger Redis values (default the nodes' limit; 1MiB in a dry run)")
	s.connection = addRedisFlags(cmd)
	return s
}

// importFromRedis copies the keys of the Redis server at url. A dry run does not connect to the cluster.
func (im *importer) importFromRedis(ctx context.Context, r *remote, url string, s *redisSource) error {
	source, err := s.connection.connectAndLimitMemory(ctx, url, r.options.Timeout)
	if err != nil {
		return err
	}
	defer source.Close()
	limits := defaultLimits
	handle := im.countBatch
	if !im.dryRun {
		if err := im.connect(ctx, r); err != nil {
			return err
		}
		defer r.Close()
		limits = highestLimits
		handle = im.storeBatch
	}
	limits.KeyBytes = min(cmp.Or(s.limits.KeyBytes, limits.KeyBytes), highestLimits.KeyBytes)
	limits.ValueBytes = min(cmp.Or(s.limits.ValueBytes, limits.ValueBytes), highestLimits.ValueBytes)
	if im.dryRun {
		im.out.notef("a dry run contacts no node; it assumes --max-key-bytes %d and --max-value-bytes %d", limits.KeyBytes, limits.ValueBytes)
	}
	for _, note := range append(source.DescribeSkippedData(ctx), copyCaveat) {
		im.out.notef("%s", note)
	}
	err = im.handleBatches(ctx, source.Records(ctx, s.prefix, limits), handle)
	return cmp.Or(err, im.out.printResult(im.summary()))
}

func (im *importer) countBatch(_ context.Context, batch []records.Record) error {
	im.imported += len(batch)
	im.printProgress()
	return nil
}
