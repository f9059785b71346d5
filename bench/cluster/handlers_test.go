package main

import (
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestHandlersSuite(t *testing.T) {
	t.Parallel()
	for name, cells := range map[string]int{"kvstore": 3, "client": 3, "etcd": 3, "valkey-primary": 3, pipelinedValkey: 1, emptySystem: 2} {
		if _, built := systems[name]; !built {
			continue
		}
		t.Run(name, func(t *testing.T) {
			needServer(t, name)
			t.Parallel()
			results, err := brief(t, t.TempDir(), "-suite", "handlers", "-systems", name, "-time", "100ms", "-value", "10")
			require.NoError(t, err)
			require.Len(t, results, cells)
			for _, r := range results {
				require.Zero(t, r.Errors, "%s: %s", r.Workload, r.AnError)
			}
		})
	}
}

func TestHandlersReachTheStoreAndTheLoadChecksThem(t *testing.T) {
	ctx := t.Context()
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	server := httptest.NewServer(newHandler(kvStore{db}, 0))
	defer server.Close()
	l, err := dialHandlers(nodeConfig{Callers: 2, Handlers: []string{server.Listener.Addr().String()}})
	require.NoError(t, err)

	d := newData(1, 10_000)
	require.ErrorContains(t, d.getAndCheck(ctx, l, nil, 0, quorum), errMissing.Error())
	require.NoError(t, l.put(ctx, d.key(0), d.value(nil, 0), quorum))
	require.NoError(t, d.getAndCheck(ctx, kvStore{db}, nil, 0, quorum))
	require.NoError(t, d.getAndCheck(ctx, l, nil, 0, quorum))

	for i, conn := range l.conns {
		sum, err := conn.incrementCounter(ctx, "hits")
		require.NoError(t, err)
		require.EqualValues(t, i+1, sum)
	}
	// This looks like a lost increment, which only the other caller has seen.
	require.NoError(t, db.Counter("hits").Add(ctx, -1))
	_, err = l.conns[0].incrementCounter(ctx, "hits")
	require.ErrorIs(t, err, errWrongValue)
}

func TestShortValuesDifferByKey(t *testing.T) {
	require.Equal(t, "0000000042", string(newData(100, 10).value(nil, 42)))
}

func TestStoreCPUIsPairedWithinRounds(t *testing.T) {
	var results []result
	add := func(workload, system string, cpuByRound ...float64) {
		for round, cpu := range cpuByRound {
			c := cell{Round: round, Workload: workload, System: system}
			results = append(results, result{cell: c, Suite: "handlers", outcome: outcome{CPU: cpu, OpsPerSecond: 1}})
		}
	}
	add("get", emptySystem, 10, 20, 60)
	add("get", "kvstore", 50, 25, 67)
	add("count", "kvstore", 110, 120, 160)
	add("put", "kvstore", 200, 200, 200)
	tables := tabulate(results)
	require.Regexp(t, `get +\| kvstore +\| 20 \(10 to 60\) +\| 7 \(5 to 40\) +\|\n`, tables)
	require.Regexp(t, `count +\| kvstore +\| 20 \(10 to 60\) +\| 100 +\|\n\n`, tables, "the put has no baseline, and so no row")
}
