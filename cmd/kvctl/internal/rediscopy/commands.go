package rediscopy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// SupportedCommands lists the Redis commands that kvstore serves. A dry run has no node that it could ask, so a test
// of kvctl keeps the list equal to the server's.
var SupportedCommands = strings.Fields(`
	append asking auth client cluster command config dbsize decr decrby del discard echo eval eval_ro evalsha
	evalsha_ro exec exists expire expireat expiretime get getdel getex getrange getset hdel hello hexists hget
	hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hscan hset hsetnx hstrlen hvals incr incrby incrbyfloat
	info keys mget mset msetnx multi persist pexpire pexpireat pexpiretime ping psetex pttl quit readonly
	readwrite sadd scan scard script sdiff select set setex setnx sinter sismember smembers smismember srem sscan
	strlen sunion time ttl type unlink unwatch watch`)

// toolCommands come from operators, replicas, monitoring and kvctl itself, and not from applications.
var toolCommands = strings.Fields(`
	acl bgrewriteaof bgsave commandlog debug failover hpttl lastsave latency lolwut memory migrate module monitor
	object psync replconf replicaof reset restore-asking role save shutdown slaveof slowlog sync`)

// countCalls returns how often the server, or all primaries of a cluster, have executed each command.
func (c *Client) countCalls(ctx context.Context) (map[string]int64, error) {
	servers, err := c.readInfo(ctx, "commandstats")
	if err != nil {
		return nil, err
	}
	calls := map[string]int64{}
	for _, info := range servers {
		for field, stats := range info {
			name, _, _ := strings.Cut(strings.TrimPrefix(field, "cmdstat_"), "|")
			if n, _ := strconv.ParseInt(parsePairs(stats, ",", "=")["calls"], 10, 64); n > 0 {
				calls[strings.ToLower(name)] += n
			}
		}
	}
	return calls, nil
}

// checkCommands names the commands that the server has executed and that may fail in kvstore.
func (c *Client) checkCommands(ctx context.Context) (notes []string) {
	calls, err := c.countCalls(ctx)
	if err != nil {
		return []string{notChecked("whether programs use commands that kvstore lacks", err)}
	}
	var lacking []string
	for _, name := range slices.Sorted(maps.Keys(calls)) {
		if !slices.Contains(SupportedCommands, name) && !slices.Contains(toolCommands, name) {
			lacking = append(lacking, fmt.Sprintf("%s (%d)", strings.ToUpper(name), calls[name]))
		}
	}
	if lacking != nil {
		notes = append(notes, "warning: kvstore does not support these commands, which the server's clients have called: "+
			strings.Join(lacking, ", ")+"; change those programs before migrating them")
	}
	if calls["exec"]+calls["eval"]+calls["evalsha"]+calls["eval_ro"]+calls["evalsha_ro"] > 0 {
		notes = append(notes, "warning: the server's clients use transactions or scripts; in kvstore, each can use only one key")
	}
	return notes
}
