package main

import (
	"context"

	"github.com/redis/go-redis/v9"
)

// pipelinedValkey is valkey-primary with a client that sends the gets of different callers together.
const pipelinedValkey = "valkey-pipelined"

// init registers Redis and Valkey without cluster mode. One primary and two replicas hold three copies of the data.
func init() {
	systems["redis-primary"] = system{open: openPrimary("redis-server"), dial: dialPrimary, nodes: 3, alwaysSyncs: true}
	systems["valkey-primary"] = system{open: openPrimary("valkey-server"), dial: dialPrimary, nodes: 3, alwaysSyncs: true}
	systems[pipelinedValkey] = system{open: openPrimary("valkey-server"), dial: dialPipelined, nodes: 3, alwaysSyncs: true}
}

func dialPrimary(ctx context.Context, c nodeConfig) (store, error) {
	s := newPlainRedis(c, c.Fronts[:1], true)
	return s, s.loadScripts(ctx)
}

// A pipelinedRedis pipelines only gets, because the WAIT of a write would block the shared connection.
type pipelinedRedis struct {
	plainRedis
	gets *redis.AutoPipeliner
}

func dialPipelined(_ context.Context, c nodeConfig) (store, error) {
	s := newPlainRedis(c, c.Fronts[:1], true)
	gets, err := s.clients[0].AutoPipeline()
	return pipelinedRedis{s, gets}, err
}

func (s pipelinedRedis) get(ctx context.Context, key string, _ level) ([]byte, error) {
	value, err := s.gets.Get(ctx, key).Bytes()
	return value, translateNotFound(err, redis.Nil)
}

// A primaryNode supervises one Redis server: the primary on the first node, and a replica on the others. All calls
// go to the primary.
type primaryNode struct {
	plainRedis
	redisServer
	config nodeConfig
}

func openPrimary(program string) func(nodeConfig) (node, error) {
	return func(c nodeConfig) (node, error) {
		options := []string{"--auto-aof-rewrite-percentage", "0"}
		if c.index() > 0 {
			host, port, _ := redisAddress(c, 0)
			options = append(options, "--replicaof", host, port)
		}
		server, err := startRedis(program, c, options...)
		return &primaryNode{newPlainRedis(c, c.Fronts[:1], true), server, c}, err
	}
}

func (n *primaryNode) ready(ctx context.Context) error {
	_, err := awaitRedisReply(ctx, n.config.Fronts[0], "state=online", len(n.config.Fronts)-1, "INFO", "replication")
	return err
}

func (n *primaryNode) isLeader() bool { return n.config.index() == 0 }

func (n *primaryNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	args := []any{"MSET"}
	for i, key := range keys {
		args = append(args, key, values[i])
	}
	return n.write(ctx, args...).Err()
}
