package rediscopy

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// scanCount is the number of keys that one SCAN examines.
const scanCount = 1000

var (
	globEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`)
	// keyspaceLine matches one line of INFO keyspace. It captures the database number, the number of keys, and the
	// number of hashes with expiring fields, if there are any.
	keyspaceLine = regexp.MustCompile(`(?m)^db(\d+):keys=(\d+)(?:.*subexpiry=([1-9]\d*))?`)
)

// Limits holds the sizes beyond which a key is refused.
type Limits struct{ KeyBytes, ValueBytes int }

// A result is a record, a *records.Refusal, or the error that ends a scan.
type result struct {
	record records.Record
	err    error
}

// Records iterates over the keys that begin with prefix. It yields a *records.Refusal for a key that kvstore cannot
// hold, and ends after any other error. It reads ahead while the caller stores the records.
func (c *Client) Records(ctx context.Context, prefix string, limits Limits) iter.Seq2[records.Record, error] {
	return func(yield func(records.Record, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		// The goroutine below sends batches of records on chunks, and closes it when the scan ends. The buffer lets
		// it read ahead.
		chunks := make(chan []result, 1)
		go func() {
			defer close(chunks)
			r := reader{redis: c.redis, limits: limits, chunks: chunks}
			if err := r.scan(ctx, globEscaper.Replace(prefix)+"*"); err != nil {
				err = fmt.Errorf("the import is incomplete, and is safe to run again: %w", c.explain(err))
				chunks <- []result{{err: err}}
			}
		}()
		defer func() {
			cancel()
			for range chunks {
			}
		}()
		for chunk := range chunks {
			for _, r := range chunk {
				if !yield(r.record, r.err) {
					return
				}
			}
		}
	}
}

// scan reads the matching keys of the server, or of each primary of a cluster in turn.
func (r *reader) scan(ctx context.Context, pattern string) error {
	nodes, err := primaries(ctx, r.redis)
	if err != nil {
		return err
	}
	for _, node := range nodes {
		if err := r.scanNode(ctx, node, pattern); err != nil {
			return err
		}
	}
	return nil
}

func (r *reader) scanNode(ctx context.Context, node *redis.Client, pattern string) error {
	// Use one connection for the whole scan. After a restart or a failover, a new connection would reach a
	// different Redis process, on which the old cursor would silently skip keys.
	conn := node.Conn()
	defer conn.Close()
	for cursor := uint64(0); ctx.Err() == nil; {
		keys, next, err := conn.Scan(ctx, cursor, pattern, scanCount).Result()
		if err == nil {
			err = r.readKeys(ctx, keys)
		}
		if err != nil || next == 0 {
			return err
		}
		cursor = next
	}
	return ctx.Err()
}

func primaries(ctx context.Context, client redis.UniversalClient) (nodes []*redis.Client, err error) {
	cluster, ok := client.(*redis.ClusterClient)
	if !ok {
		return []*redis.Client{client.(*redis.Client)}, nil
	}
	var mu sync.Mutex
	err = cluster.ForEachMaster(ctx, func(_ context.Context, node *redis.Client) error {
		mu.Lock()
		defer mu.Unlock()
		nodes = append(nodes, node)
		return nil
	})
	if err == nil && len(nodes) == 0 {
		err = errors.New("no node of the cluster has slots")
	}
	return nodes, err
}

// DescribeSkippedData describes the data that Records does not see. It returns nothing if the server forbids INFO.
func (c *Client) DescribeSkippedData(ctx context.Context) (notes []string) {
	// Ignore the error, because Client.Records makes the same call and reports its failure.
	nodes, _ := primaries(ctx, c.redis)
	for _, node := range nodes {
		for _, m := range keyspaceLine.FindAllStringSubmatch(node.Info(ctx, "keyspace").Val(), -1) {
			if m[1] != strconv.Itoa(c.endpoint.Database) {
				notes = append(notes, fmt.Sprintf("the %s keys of database %s are left out; to copy them, end the URL with /%[2]s", m[2], m[1]))
			} else if m[3] != "" {
				notes = append(notes, m[3]+" hashes have fields with their own expiry; in kvstore a field lasts as long as its hash")
			}
		}
	}
	return notes
}
