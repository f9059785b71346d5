package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"os"
	"runtime/debug"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// This file contains what 'kvctl import' and 'kvctl export' share when they are given a Redis URL.

const (
	redisHelp = `A URL has the form redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://
for TLS. A Redis cluster is detected. Strings, numbers, sets and hashes are copied
with their expiries, and replace keys of the same name, so a second run brings
changed keys up to date. A copy is not a snapshot, and does not propagate deletes.
Keys that cannot be copied are summarized by reason, and the exit code is then 11.`

	copyCaveat = "a copy is not a snapshot, and does not propagate deletes; stop the writers before the last run"

	// copyHeapBytes is Go's soft memory limit while kvctl copies keys to or from Redis. Without it, the garbage
	// collector would let the heap grow to twice the memory that one very large set needs.
	copyHeapBytes = 128 << 20
)

// redisFlags holds the flags for connecting to Redis.
type redisFlags struct {
	// flags contains the flags that can also be environment variables.
	flags          *pflag.FlagSet
	user, password string
	tls            tlsFiles
}

func addRedisFlags(cmd *cobra.Command) *redisFlags {
	f := pflag.NewFlagSet("redis", pflag.ContinueOnError)
	f.SortFlags = false
	r := &redisFlags{flags: f}
	f.StringVar(&r.user, "redis-user", "", "the `name` of the Redis user, if the URL has none (default $KVSTORE_REDIS_USER)")
	addSecretFlags(f, &r.password, "redis-password",
		"the `secret` of that user, if the URL has none (default $KVSTORE_REDIS_PASSWORD or $REDISCLI_AUTH)")
	f.StringVar(&r.tls.ca, "redis-tls-ca", "", "the PEM `file` of the CAs that sign the Redis server's certificate")
	f.StringVar(&r.tls.cert, "redis-tls-cert", "", "the PEM `file` of a client certificate for Redis")
	f.StringVar(&r.tls.key, "redis-tls-key", "", "the PEM `file` of its private key")
	cmd.Flags().AddFlagSet(f)
	return r
}

// connectAndLimitMemory connects to the Redis server at url, and limits the memory of the process.
func (r *redisFlags) connectAndLimitMemory(ctx context.Context, url string, timeout time.Duration) (*rediscopy.Client, error) {
	if err := setFlagsFromEnv(r.flags); err != nil {
		return nil, err
	}
	endpoint, err := rediscopy.ParseURL(url, cmp.Or(r.password, os.Getenv("REDISCLI_AUTH")))
	if err != nil {
		return nil, usagef("%v", err)
	}
	endpoint.User = cmp.Or(endpoint.User, r.user)
	config, err := r.tls.loadOnce()
	switch {
	case err != nil:
		return nil, usagef("%s", strings.ReplaceAll(err.Error(), "--tls-", "--redis-tls-"))
	case endpoint.TLS:
		config = cmp.Or(config, &tls.Config{})
	case config != nil:
		return nil, usagef("--redis-tls-ca and --redis-tls-cert need a URL that begins with rediss://")
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(copyHeapBytes)
	}
	return rediscopy.Dial(ctx, endpoint, config, timeout)
}

// checkTransferFlags rejects the flags that do not apply to the command's argument, which is a file or a Redis URL.
func checkTransferFlags(cmd *cobra.Command, arg string, onlyForFiles, onlyForRedis []string) (err error) {
	names := onlyForRedis
	needs := "a Redis URL"
	if rediscopy.IsURL(arg) {
		names = onlyForFiles
		needs = "a file"
	}
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			err = errors.Join(err, usagef("--%s applies only to %s", name, needs))
		}
	}
	return err
}
