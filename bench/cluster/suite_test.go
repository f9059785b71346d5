package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// brief runs one short round that saves to out, and gives all that is saved there.
func brief(t *testing.T, out string, args ...string) ([]result, error) {
	dir := t.TempDir()
	base := strings.Fields("-callers 4 -keys 200 -rounds 1 -time 250ms -warm 0 -label test")
	o := parseFlags(slices.Concat(base, []string{"-dir", dir, "-out", out}, args))
	tables, err := run(t.Context(), o)
	for strings.Contains(tables, "no call succeeded") && o.time < 4*time.Second { // a busy machine
		o.time, o.warm = 4*o.time, 4*o.warm
		tables, err = run(t.Context(), o)
	}
	left, errDir := os.ReadDir(dir)
	require.NoError(t, errDir)
	require.Empty(t, left, "the nodes' directories are removed")
	results, errRead := readResults(filepath.Join(out, "test.jsonl"))
	require.NoError(t, errRead, "after %v", err)
	require.Equal(t, tables, tabulate(results), "the saved lines give the same tables")
	return results, err
}

// needServer skips a system whose server is another program, unless that is there and the test may take long.
func needServer(t *testing.T, system string) {
	program := map[string]string{"redis": "redis-server", "valkey": "valkey-server", "valkey-primary": "valkey-server",
		pipelinedValkey: "valkey-server", "postgres": "postgres"}[system]
	if program == "" {
		return
	}
	long(t) // Their clusters take seconds to form.
	if _, err := exec.LookPath(program); err != nil {
		t.Skip(err)
	}
	require.NoError(t, os.Chmod(filepath.Dir(t.TempDir()), 0o711)) // Postgres may run as another user.
}

// A benchmark that does not run measures nothing. With the tag "peers" this covers them too.
func TestSystems(t *testing.T) {
	t.Parallel()
	for name := range systems {
		if slices.Contains([]string{"clients", "client-1", "client-4", "client-8", "apart-unbundled", "dragonboat-spread", "raft-spread", "redis-nowait", "redis-primary", "resp-any", cachedSystem, releasedSystem, releasedClient}, name) {
			continue // they differ from another in one option
		}
		t.Run(name, func(t *testing.T) {
			needServer(t, name)
			t.Parallel()
			results, err := brief(t, t.TempDir(), "-systems", name, "-workloads", "get-one,mixed-50")
			require.NoError(t, err)
			require.Len(t, results, 2)
			r := results[1]
			require.Zero(t, r.Errors, r.AnError)
			require.NotZero(t, r.P50)
			if name == "kvstore" {
				require.NotZero(t, r.SocketWrites, "a quorum needs the network")
				require.NotZero(t, r.LogSyncs, "a synced put needs a sync")
			}
		})
	}
}

func TestFailure(t *testing.T) {
	t.Parallel()
	results, err := brief(t, t.TempDir(), "-suite", "failure", "-systems", "kvstore", "-workloads", "kill", "-warm", "400ms")
	require.NoError(t, err)
	require.NotZero(t, results[0].Figures.values("", "acknowledged")[0])
	require.Equal(t, []float64{0}, results[0].Figures.values("", "lost"))
}

func TestFailedCellsAreSkippedAndResumed(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("sh"); err != nil && os.Getenv("CI") == "" {
		t.Skip(err)
	}
	out := t.TempDir()
	results, err := brief(t, out, "-systems=", "-beside=mute:get-one:true", "-beside=good:get-one:echo 1,500 ops/s")
	require.ErrorContains(t, err, "-resume")
	require.Contains(t, results[0].Failure, "must print a rate")
	require.EqualValues(t, 1500, results[1].OpsPerSecond)

	results, err = brief(t, out, "-resume", "-patience=1ms", "-systems=", "-beside=mute:get-one:sleep 600", "-beside=good:get-one:false")
	require.Error(t, err)
	require.Len(t, results, 3, "only the failed cell runs again")
	require.Contains(t, results[2].Failure, "not done after")
}

// A badStore refuses puts for a time, drops one key and changes another.
type badStore struct {
	values   sync.Map
	down, up time.Time
}

func (s *badStore) put(_ context.Context, key string, value []byte, _ level) error {
	time.Sleep(10 * time.Millisecond)
	switch now := time.Now(); {
	case now.After(s.down) && now.Before(s.up):
		return errors.New("down")
	case key == keyName(1):
		s.values.Store(key, append(slices.Clone(value[:len(value)-1]), ^value[len(value)-1]))
	case key != keyName(0):
		s.values.Store(key, slices.Clone(value))
	}
	return nil
}

func (s *badStore) get(_ context.Context, key string, _ level) ([]byte, error) {
	if value, ok := s.values.Load(key); ok {
		return value.([]byte), nil
	}
	return nil, errMissing
}

func TestEndureSeesLossAndDowntime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fault := time.Now().Add(time.Second)
		l := load{data: newData(10, 100), store: &badStore{down: fault, up: fault.Add(3 * time.Second)},
			command: command{Callers: 2, Share: keyShare{0, 1}, From: time.Now(), Fault: fault, Until: fault.Add(time.Second)}}
		got, acked, err := l.runThroughFailure()
		require.NoError(t, err)
		verified, err := l.countLostKeys(t.Context(), acked)
		require.NoError(t, err)
		require.Equal(t, 2, verified.Lost)
		require.InDelta(t, 3, got.Longest.Seconds(), 0.05, "though the measured time is shorter")
		require.InDelta(t, 200, got.Before, 2)
		require.InDelta(t, 0, got.After, 2)
	})
}

func TestRatiosAreOfOneRound(t *testing.T) {
	var results []result
	for system, rates := range map[string][]float64{"kvstore": {600, 900, 400, 1}, "etcd": {100, 100, 200}} {
		for round, rate := range rates {
			results = append(results, result{cell: cell{Round: round, Workload: "get-one", System: system}, outcome: outcome{OpsPerSecond: rate}})
		}
	}
	require.Regexp(t, `\| 6 \(2 to 9\)`, tabulate(results))
}

func TestZipfian(t *testing.T) {
	list, counts := zipfianKeyTable(100_000), make([]float64, 100_000)
	for _, key := range list {
		counts[key]++
	}
	require.NotZero(t, slices.Min(counts))
	require.InDelta(t, 0.078, slices.Max(counts)/float64(len(list)), 0.001)
}
