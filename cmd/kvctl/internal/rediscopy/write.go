package rediscopy

import (
	"context"
	"slices"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

// Write replaces each entry's key atomically, with one pipeline per node. It returns the keys that an ACL forbids.
func (c *Client) Write(ctx context.Context, entries []Entry) (refused []*records.Refusal, err error) {
	cluster, isCluster := c.redis.(*redis.ClusterClient)
	pipes := map[redis.Cmdable]redis.Pipeliner{}
	replies := make([][]*redis.Cmd, len(entries))
	now := c.Now()
	for i, e := range entries {
		var node redis.Cmdable = c.redis
		if isCluster {
			node, err = cluster.MasterForKey(ctx, e.key)
			if err != nil {
				return nil, c.explain(err)
			}
		}
		if pipes[node] == nil {
			pipes[node] = node.Pipeline()
		}
		commands := e.commands(now)
		if len(commands) > 1 {
			// The library's own transactions would take one round trip for each key.
			commands = slices.Concat([][]any{{"multi"}}, commands, [][]any{{"exec"}})
		}
		replies[i] = enqueue(ctx, pipes[node], commands)
	}
	for _, pipe := range pipes {
		if err := execPipeline(ctx, pipe); err != nil {
			return nil, c.explain(err)
		}
	}
	for i, e := range entries {
		err := firstError(replies[i])
		if err != nil && isCluster && !isKeyDenied(err) {
			// The key's slot may have moved to another node. Retry with go-redis's TxPipeline, which follows
			// redirections.
			tx := cluster.TxPipeline()
			enqueue(ctx, tx, e.commands(c.Now()))
			_, err = tx.Exec(ctx)
		}
		if isKeyDenied(err) {
			refused = append(refused, &records.Refusal{Key: e.key, Reason: errKeyDenied.Error()})
		} else if err != nil {
			return nil, c.explain(err)
		}
	}
	return refused, nil
}

func enqueue(ctx context.Context, pipe redis.Pipeliner, commands [][]any) (replies []*redis.Cmd) {
	for _, args := range commands {
		replies = append(replies, pipe.Do(ctx, args...))
	}
	return replies
}

// firstError returns the first error among the replies, including the errors within a reply to EXEC.
func firstError(replies []*redis.Cmd) error {
	for _, reply := range replies {
		if err := reply.Err(); err != nil {
			return err
		}
		results, _ := reply.Val().([]any)
		for _, result := range results {
			if err, ok := result.(error); ok {
				return err
			}
		}
	}
	return nil
}
