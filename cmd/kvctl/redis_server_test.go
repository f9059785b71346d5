package main

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

// launchRedisProgram starts a server on loopback and waits until it listens. An address in args stands for its port.
func launchRedisProgram(program, dir string, cleanUp func(func()), args []string) (addr string, err error) {
	addr, err = freeAddr()
	if err != nil {
		return "", err
	}
	server := exec.Command(program, "--bind", "127.0.0.1", "--save", "")
	server.Dir = dir
	for _, arg := range append([]string{"--port", addr}, args...) {
		server.Args = append(server.Args, strings.TrimPrefix(arg, "127.0.0.1:"))
	}
	if err := server.Start(); err != nil {
		return "", err
	}
	cleanUp(func() {
		server.Process.Kill()
		server.Wait()
	})
	began := time.Now()
	for tick := time.Tick(20 * time.Millisecond); time.Since(began) < patience; <-tick {
		if conn, err := net.Dial("tcp", addr); err == nil {
			return addr, conn.Close()
		}
	}
	return "", errors.New(program + " does not listen")
}

func startRedisProgram(t *testing.T, program string, args []string) *redis.Client {
	addr, err := launchRedisProgram(program, t.TempDir(), t.Cleanup, args)
	require.NoError(t, err)
	c := redis.NewClient(&redis.Options{Addr: addr, Protocol: 2, ReadTimeout: patience})
	t.Cleanup(func() { c.Close() })
	return c
}

// startValkey starts valkey-server 9, whose hash fields can expire. Outside CI, it skips the test if that is missing.
func startValkey(t *testing.T, args ...string) *redis.Client {
	if _, err := exec.LookPath("valkey-server"); err != nil && os.Getenv("CI") == "" {
		t.Skip("valkey-server is not installed")
	}
	return startRedisProgram(t, "valkey-server", args)
}
