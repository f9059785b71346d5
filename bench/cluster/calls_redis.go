package main

import (
	"context"
	"errors"
	"math/rand/v2"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

var (
	swapScript    = redis.NewScript(`if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('set', KEYS[1], ARGV[2]) return 1 end return 0`)
	releaseScript = redis.NewScript(`if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0`)
	onceScript    = redis.NewScript(`if redis.call('set', KEYS[2], 1, 'NX', 'EX', 600) then return redis.call('incr', KEYS[1]) end return 0`)
	cartScript    = redis.NewScript(`if redis.call('set', KEYS[2], 1, 'NX', 'EX', 600) then redis.call('hincrby', KEYS[1], ARGV[1], 1) end
		return redis.call('pexpire', KEYS[1], ARGV[2])`)
)

// A plainRedis sends each command to a random server, using clients that are not cluster-aware. A group is stored
// as a Redis hash.
type plainRedis struct {
	clients []*redis.Client
	// wait makes each write wait for one replica.
	wait bool
}

var (
	_ service     = plainRedis{}
	_ hashService = plainRedis{}
)

func newPlainRedis(c nodeConfig, addrs []string, wait bool) plainRedis {
	s := plainRedis{wait: wait}
	for _, addr := range addrs {
		s.clients = append(s.clients, redis.NewClient(&redis.Options{Addr: addr, PoolSize: max(2*c.Callers, 128), ReadTimeout: c.Deadline,
			Protocol: 2, DisableIdentity: true, MaxRetries: -1,
			MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}}))
	}
	return s
}

func (s plainRedis) loadScripts(ctx context.Context) (err error) {
	for _, client := range s.clients {
		for _, script := range []*redis.Script{swapScript, releaseScript, onceScript, cartScript} {
			err = errors.Join(err, script.Load(ctx, client).Err())
		}
	}
	return err
}

func (s plainRedis) randomClient() *redis.Client { return s.clients[rand.IntN(len(s.clients))] }

// write sends a write command. If s.wait is set, it pipelines a WAIT on the same connection, because WAIT only
// covers that connection's writes.
func (s plainRedis) write(ctx context.Context, args ...any) *redis.Cmd {
	if !s.wait {
		return s.randomClient().Do(ctx, args...)
	}
	p := s.randomClient().Pipeline()
	cmd := p.Do(ctx, args...)
	p.Do(ctx, "WAIT", 1, 0)
	if _, err := p.Exec(ctx); err != nil {
		cmd.SetErr(err)
	}
	return cmd
}

func (s plainRedis) put(ctx context.Context, key string, value []byte, _ level) error {
	return s.write(ctx, "SET", key, value).Err()
}

func (s plainRedis) get(ctx context.Context, key string, _ level) ([]byte, error) {
	value, err := s.randomClient().Get(ctx, key).Bytes()
	return value, translateNotFound(err, redis.Nil)
}

func (s plainRedis) create(ctx context.Context, key string, value []byte) error {
	return s.write(ctx, "SET", key, value, "NX").Err()
}

func (s plainRedis) update(ctx context.Context, key string, _ bool) error {
	for {
		old, err := s.get(ctx, key, quorum)
		if err != nil {
			return err
		}
		swapped, err := s.write(ctx, "EVALSHA", swapScript.Hash(), 1, key, old, incremented(old)).Bool()
		if err != nil || swapped {
			return err
		}
	}
}

func (s plainRedis) touch(ctx context.Context, key string) error {
	return s.write(ctx, "EXPIRE", key, 3600).Err()
}

func (s plainRedis) locker(name string) (func(context.Context) error, error) {
	take := func(ctx context.Context, holder string) error {
		err := s.write(ctx, "SET", name, holder, "NX", "PX", lockTTL.Milliseconds()).Err()
		if err == redis.Nil {
			return errConditionFailed
		}
		return err
	}
	release := func(ctx context.Context, holder string) error {
		return s.write(ctx, "EVALSHA", releaseScript.Hash(), 1, name, holder).Err()
	}
	return pollingLocker(take, release), nil
}

func (s plainRedis) incrementCounter(ctx context.Context, key string) (int64, error) {
	return s.write(ctx, "INCR", key).Int64()
}

func (s plainRedis) incrementCounterOnce(ctx context.Context, key, request string) error {
	return s.write(ctx, "EVALSHA", onceScript.Hash(), 2, key, request).Err()
}

func (s plainRedis) add(ctx context.Context, set string, elements ...string) error {
	args := []any{"SADD", set}
	for _, element := range elements {
		args = append(args, element)
	}
	return s.write(ctx, args...).Err()
}

func (s plainRedis) remove(ctx context.Context, set, element string) error {
	return s.write(ctx, "SREM", set, element).Err()
}

func (s plainRedis) contains(ctx context.Context, set, element string) (bool, error) {
	return s.randomClient().SIsMember(ctx, set, element).Result()
}

func (s plainRedis) putMany(ctx context.Context, keys []string, value []byte) error {
	return s.write(ctx, appendPairs([]any{"MSET"}, keys, value)...).Err()
}

func (s plainRedis) putGroup(ctx context.Context, group string, names []string, value []byte) error {
	return s.write(ctx, appendPairs([]any{"HSET", group}, names, value)...).Err()
}

func (s plainRedis) putHash(ctx context.Context, key string, names []string, value []byte) error {
	return s.putGroup(ctx, key, names, value)
}

func (s plainRedis) getField(ctx context.Context, key, name string) ([]byte, error) {
	return s.randomClient().HGet(ctx, key, name).Bytes()
}

func (s plainRedis) setField(ctx context.Context, key, name string, value []byte) error {
	return s.write(ctx, "HSET", key, name, value).Err()
}

func (s plainRedis) incrementField(ctx context.Context, key, name string) error {
	return s.write(ctx, "HINCRBY", key, name, 1).Err()
}

func (s plainRedis) addToCart(ctx context.Context, cart, product, request string) error {
	return s.write(ctx, "EVALSHA", cartScript.Hash(), 2, cart, request, product, cartIdle.Milliseconds()).Err()
}

func appendPairs(args []any, keys []string, value []byte) []any {
	for _, key := range keys {
		args = append(args, key, value)
	}
	return args
}

func (s plainRedis) getMany(ctx context.Context, keys []string) (found int, err error) {
	values, err := s.randomClient().MGet(ctx, keys...).Result()
	for _, value := range values {
		if value != nil {
			found++
		}
	}
	return found, err
}

func (s plainRedis) listGroup(ctx context.Context, group string) (int, error) {
	namesAndValues, err := s.randomClient().Do(ctx, "HGETALL", group).Slice()
	return len(namesAndValues) / 2, err
}

func (s plainRedis) scan(ctx context.Context) (found int, _ error) {
	for cursor := uint64(0); ; {
		keys, next, err := s.randomClient().Scan(ctx, cursor, "", 1000).Result()
		if err == nil && len(keys) > 0 {
			err = s.randomClient().MGet(ctx, keys...).Err()
		}
		found += len(keys)
		cursor = next
		if err != nil || cursor == 0 {
			return found, err
		}
	}
}

func (plainRedis) watch(context.Context, string, func(), func([]byte)) error {
	return errors.ErrUnsupported
}
