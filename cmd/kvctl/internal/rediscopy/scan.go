package rediscopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// scanCount is the number of keys that one SCAN examines.
const scanCount = 1000

// LargeElements is the number of elements above which a set or hash is slow in kvstore.
const LargeElements = 1000

var globEscaper = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `]`, `\]`)

// ReadOptions says which keys to read, and which of them to refuse.
type ReadOptions struct {
	Prefix string
	// Keys, if set, lists the keys that Records reads instead of scanning. It may yield a *records.Refusal and go on.
	Keys   iter.Seq2[string, error]
	Limits Limits
	// DropFieldExpiry accepts hashes whose fields have their own expiries.
	DropFieldExpiry bool
}

// Limits holds the sizes beyond which a key is refused.
type Limits struct{ KeyBytes, ValueBytes int }

// A result is a record, a *records.Refusal, or the error that ends a scan.
type result struct {
	record records.Record
	err    error
	// reason is the cause of a refusal, and kind is the Redis type of the refused key, if that is known.
	reason error
	kind   string
}

// Records iterates over the keys that begin with o.Prefix. It yields a *records.Refusal for a key that kvstore cannot
// hold, and ends after any other error. It reads ahead while the caller stores the records. It counts the sets and
// hashes with more than LargeElements elements in large, which the caller may read once the iteration has ended.
func (c *Client) Records(ctx context.Context, o ReadOptions, large *Tally) iter.Seq2[records.Record, error] {
	return func(yield func(records.Record, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		// The goroutine below sends batches of records on chunks, and closes it when the scan ends. The buffer lets
		// it read ahead.
		chunks := make(chan []result, 1)
		go func() {
			defer close(chunks)
			r := c.newReader(ctx, o, large, func(chunk []result) { chunks <- chunk })
			var err error
			if o.Keys != nil {
				err = c.readListedKeys(ctx, r, o.Keys)
			} else {
				err = c.explain(c.scan(ctx, o.Prefix, r.readKeys))
			}
			if err == nil {
				// A replica may have lost its link during the scan.
				_, err = c.CheckReplica(ctx)
			}
			if err != nil {
				chunks <- []result{{err: fmt.Errorf("the import is incomplete, and is safe to run again: %w", err)}}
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

func (c *Client) readListedKeys(ctx context.Context, r *reader, keys iter.Seq2[string, error]) error {
	var page []string
	for key, err := range keys {
		switch _, isRefusal := err.(*records.Refusal); {
		case ctx.Err() != nil:
			return ctx.Err()
		case isRefusal:
			r.emit([]result{{err: err}})
		case err != nil:
			return err
		default:
			page = append(page, key)
		}
		if len(page) < scanCount {
			continue
		}
		if err := r.readKeys(ctx, page); err != nil {
			return c.explain(err)
		}
		page = page[:0]
	}
	return c.explain(r.readKeys(ctx, page))
}

// FindKey returns a key that begins with prefix, or "".
func (c *Client) FindKey(ctx context.Context, prefix string) (found string, err error) {
	errFound := errors.New("found a key")
	err = c.scan(ctx, prefix, func(_ context.Context, names []string) error {
		if found = cmp.Or(names...); found != "" {
			return errFound
		}
		return nil
	})
	if err == errFound {
		return found, nil
	}
	return "", c.explain(err)
}

// A pageVisitor receives the keys of one reply to SCAN.
type pageVisitor func(ctx context.Context, names []string) error

// scan lists the keys with the prefix on the server, or on each primary of a cluster in turn.
func (c *Client) scan(ctx context.Context, prefix string, visit pageVisitor) error {
	nodes, err := primaries(ctx, c.redis)
	if err != nil {
		return err
	}
	for _, node := range nodes {
		if err := scanNode(ctx, node, globEscaper.Replace(prefix)+"*", visit); err != nil {
			return err
		}
	}
	return nil
}

func scanNode(ctx context.Context, node *redis.Client, pattern string, visit pageVisitor) error {
	// Use one connection for the whole scan. After a restart or a failover, a new connection would reach a
	// different Redis process, on which the old cursor would silently skip keys.
	conn := node.Conn()
	defer conn.Close()
	for cursor := uint64(0); ctx.Err() == nil; {
		keys, next, err := conn.Scan(ctx, cursor, pattern, scanCount).Result()
		if err == nil {
			err = visit(ctx, keys)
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
