package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/redis/go-redis/v9/maintnotifications"
)

func init() {
	logging.Disable()
	systems["redis"] = system{open: openRedis("redis-server"), dial: dialRedis(true), nodes: 2 * redisMasters}
	systems["valkey"] = system{open: openRedis("valkey-server"), dial: dialRedis(true), nodes: 2 * redisMasters}
	systems["redis-nowait"] = system{open: openRedis("redis-server"), dial: dialRedis(false), nodes: 2 * redisMasters}
}

const (
	redisMasters = 3
	redisSlots   = 16384
)

type redisStore struct {
	cluster *redis.ClusterClient
	// wait makes each put wait for the replica.
	wait bool
}

// dialRedis returns a function that connects a Redis Cluster client. Puts wait for a replica only if wait is true
// and every write is synced.
func dialRedis(wait bool) func(context.Context, nodeConfig) (store, error) {
	return func(ctx context.Context, c nodeConfig) (store, error) {
		s := redisStore{redis.NewClusterClient(redisOptions(c)), wait && c.Every == 0}
		return s, s.cluster.Ping(ctx).Err()
	}
}

func redisOptions(c nodeConfig) *redis.ClusterOptions {
	return &redis.ClusterOptions{Addrs: c.Fronts, PoolSize: c.Callers + probes, ContextTimeoutEnabled: true, ReadTimeout: c.Deadline,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}}
}

func (s redisStore) put(ctx context.Context, key string, value []byte, _ level) (err error) {
	if s.wait {
		err = s.setAndWait(ctx, key, value)
	} else {
		err = s.cluster.Set(ctx, key, value, 0).Err()
	}
	if err != nil {
		// Reload the slot map explicitly, because a dead master sends no MOVED redirect.
		s.cluster.ReloadState(ctx)
	}
	return err
}

// setAndWait pipelines SET and WAIT on one connection, because WAIT only covers that connection's writes.
func (s redisStore) setAndWait(ctx context.Context, key string, value []byte) error {
	master, err := s.cluster.MasterForKey(ctx, key)
	if err != nil {
		return err
	}
	p := master.Pipeline()
	p.Set(ctx, key, value, 0)
	// With a timeout of 0, WAIT blocks until the replica has acknowledged the write.
	p.Do(ctx, "WAIT", 1, 0)
	_, err = p.Exec(ctx)
	return err
}

func (s redisStore) get(ctx context.Context, key string, _ level) ([]byte, error) {
	value, err := s.cluster.Get(ctx, key).Bytes()
	return value, translateNotFound(err, redis.Nil)
}

// A redisServer is a process of Redis or of Valkey, which take the same options.
type redisServer struct {
	cmd *exec.Cmd
	own *redis.Client
}

func startRedis(program string, c nodeConfig, options ...string) (redisServer, error) {
	fsync := map[time.Duration]string{0: "always", time.Second: "everysec"}[c.Every]
	if fsync == "" {
		return redisServer{}, errors.New(program + " has no other sync interval than -every 1s")
	}
	host, port, _ := redisAddress(c, c.index())
	cmd := exec.Command(program, "--bind", host, "--port", port, "--dir", c.Dir,
		"--appendonly", "yes", "--appendfsync", fsync, "--save", "", "--repl-diskless-sync-delay", "0")
	cmd.Args = append(cmd.Args, options...)
	dieWithParent(cmd)
	if err := cmd.Start(); err != nil {
		return redisServer{}, fmt.Errorf("%w; install version 7 or later", err)
	}
	return redisServer{cmd, redis.NewClient(&redis.Options{Addr: c.clientAddr()})}, nil
}

func (s redisServer) process() *os.Process { return s.cmd.Process }

// cpuTime returns the CPU time of the server and of the child processes that rewrite its append-only file.
func (s redisServer) cpuTime(ctx context.Context) (sum time.Duration, err error) {
	info, err := s.own.InfoMap(ctx, "cpu").Result()
	for _, name := range []string{"sys", "user", "sys_children", "user_children"} {
		seconds, errParse := strconv.ParseFloat(info["CPU"]["used_cpu_"+name], 64)
		sum += time.Duration(seconds * 1e9)
		err = errors.Join(err, errParse)
	}
	return sum, err
}

// A redisNode supervises one server of a Redis Cluster. The first redisMasters nodes are masters, and the rest are
// their replicas.
type redisNode struct {
	redisStore
	redisServer
	config nodeConfig
}

func openRedis(program string) func(nodeConfig) (node, error) {
	return func(c nodeConfig) (node, error) {
		_, _, bus := redisAddress(c, c.index())
		server, err := startRedis(program, c,
			"--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-node-timeout", "5000", "--cluster-require-full-coverage", "no")
		return &redisNode{redisStore{cluster: redis.NewClusterClient(redisOptions(c))}, server, c}, err
	}
}

func redisAddress(c nodeConfig, i int) (host, port, bus string) {
	// Both addresses come from freeAddrs, so they are well formed.
	host, port, _ = net.SplitHostPort(c.Fronts[i])
	_, bus, _ = net.SplitHostPort(c.Seeds[i])
	return host, port, bus
}

// ready does this node's part of "redis-cli --cluster create".
func (n *redisNode) ready(ctx context.Context) (err error) {
	own := n.config.clientAddr()
	ask := func(addr, want string, times int, command ...any) (got string) {
		if err == nil {
			got, err = awaitRedisReply(ctx, addr, want, times, command...)
		}
		return got
	}
	for i, front := range n.config.Fronts {
		// Wait until the other server is up, because Redis abandons a MEET that is not answered quickly.
		ask(front, "PONG", 1, "PING")
		host, port, bus := redisAddress(n.config, i)
		ask(own, "OK", 1, "CLUSTER", "MEET", host, port, bus)
	}
	if i := n.config.index(); n.isLeader() {
		ask(own, "OK", 1, "CLUSTER", "ADDSLOTSRANGE", i*redisSlots/redisMasters, (i+1)*redisSlots/redisMasters-1)
		ask(own, "state=online", 1, "INFO", "replication")
	} else {
		master := n.config.Fronts[i-redisMasters]
		ask(own, "OK", 1, "CLUSTER", "REPLICATE", ask(master, "", 0, "CLUSTER", "MYID"))
		ask(own, "master_link_status:up", 1, "INFO", "replication")
	}
	ask(own, "slave", redisMasters, "CLUSTER", "NODES")
	ask(own, fmt.Sprint("cluster_slots_ok:", redisSlots), 1, "CLUSTER", "INFO")
	ask(own, "cluster_state:ok", 1, "CLUSTER", "INFO")
	return err
}

// awaitRedisReply repeats a command until the reply contains want at least the given number of times.
func awaitRedisReply(ctx context.Context, addr, want string, times int, command ...any) (got string, err error) {
	server := redis.NewClient(&redis.Options{Addr: addr})
	defer server.Close()
	err = retryUntilSuccess(ctx, 0, func(ctx context.Context) (err error) {
		if got, err = server.Do(ctx, command...).Text(); err == nil && strings.Count(got, want) < times {
			err = fmt.Errorf("%v gives %q", command, got)
		}
		return err
	})
	return got, err
}

func (n *redisNode) isLeader() bool { return n.config.index() < redisMasters }

func (n *redisNode) fill(ctx context.Context, keys []string, values [][]byte) error {
	p := n.cluster.Pipeline()
	for i, key := range keys {
		p.Set(ctx, key, values[i], 0)
	}
	_, err := p.Exec(ctx)
	return err
}
