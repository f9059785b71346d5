package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"runtime/pprof"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/gateway"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/typed"
)

const listed = kvstore.Group("listed")

// A way in reads a whole group by a scan, and as the first state of a watch. Both count the keys.
type way struct {
	name        string
	scan, watch func() (keys int, err error)
}

// BenchmarkFirstState takes turns at a scan and a first state of a million keys, through each way in.
// Three nodes and their callers share the process. A CPU profile has the label "call" for the callers.
func BenchmarkFirstState(b *testing.B) {
	const keys = 1_000_000
	db := filledCluster(b, keys)
	for _, w := range waysTo(b, db, keys) {
		b.Run(w.name, func(b *testing.B) {
			var took, cpu [2]time.Duration
			for b.Loop() {
				for i, read := range []func() (int, error){w.scan, w.watch} {
					require.Eventually(b, func() bool { return db.Metrics().WatchBytes == 0 }, time.Minute, time.Millisecond)
					runtime.GC() // so that neither pays for the other's garbage
					began, before := time.Now(), cpuTime()
					pprof.Do(b.Context(), pprof.Labels("call", []string{"scan", "watch"}[i]), func(context.Context) {
						n, err := read()
						require.NoError(b, err)
						require.Equal(b, keys, n)
					})
					took[i], cpu[i] = took[i]+time.Since(began), cpu[i]+cpuTime()-before
				}
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(took[0].Seconds()/float64(b.N), "scan-s")
			b.ReportMetric(took[1].Seconds()/float64(b.N), "watch-s")
			b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "time-ratio")
			b.ReportMetric(cpu[1].Seconds()/cpu[0].Seconds(), "cpu-ratio")
		})
	}
}

// filledCluster gives one of three nodes that have so many keys in the group.
func filledCluster(b *testing.B, keys int) *kvstore.DB {
	var dbs []*kvstore.DB
	var seeds []string
	for range 3 {
		db, err := kvstore.Open(b.TempDir(), &kvstore.Options{Listen: "127.0.0.1:0", Seeds: seeds, WatchBytes: 1 << 30, MaxRequest: time.Minute})
		require.NoError(b, err)
		b.Cleanup(func() { db.Close() })
		require.NoError(b, db.Ready(b.Context()))
		dbs, seeds = append(dbs, db), append(seeds, db.Addr())
	}
	require.Eventually(b, func() bool {
		s, err := dbs[0].Status(b.Context())
		return err == nil && len(s.Members) == 3 && s.Change == nil
	}, time.Minute, 10*time.Millisecond)
	for i := 0; i < keys; {
		var batch kvstore.Batch
		for ; i < keys && batch.Len() < kvstore.MaxBatch; i++ {
			batch.Put(listed.Key(strconv.Itoa(i)), []byte(strconv.Itoa(i)))
		}
		require.NoError(b, dbs[0].Apply(b.Context(), &batch, kvstore.All))
	}
	return dbs[0]
}

func waysTo(b *testing.B, db *kvstore.DB, keys int) []way {
	ctx := b.Context()
	cl, err := client.Dial(ctx, []string{db.Addr()}, &client.Options{SeedsOnly: true})
	require.NoError(b, err)
	b.Cleanup(func() { cl.Close() })
	server := httptest.NewServer(gateway.Handler(db, nil))
	b.Cleanup(server.Close)
	get := func(path string) func() (int, error) {
		return func() (int, error) { return countAnswer(server.URL + path + "?group=" + string(listed)) }
	}
	kvctl := func(args ...string) func() (int, error) {
		return func() (int, error) {
			var lines lineCounter
			root := rootCommand(&output{stdout: &lines, stderr: io.Discard})
			root.SetArgs(append(args, "--addr", db.Addr(), "--group", string(listed), "--limit", fmt.Sprint(keys)))
			err := root.ExecuteContext(ctx)
			return int(lines), err
		}
	}
	return []way{
		goWay(ctx, "embedded", db), goWay(ctx, "client", cl),
		{"http", get("/scan"), get("/watch")},
		{"kvctl", kvctl("scan"), kvctl("watch")},
		{"kvctl-json", kvctl("scan", "-o", "json"), kvctl("watch", "-o", "json")},
		mirrorWay(ctx, "mirror", db), mirrorWay(ctx, "client-mirror", cl),
	}
}

func goWay(ctx context.Context, name string, kv kvstore.KV) way {
	scan := func() (n int, err error) {
		for _, err := range kv.Scan(ctx, listed) {
			if err != nil {
				return n, err
			}
			n++
		}
		return n, nil
	}
	watch := func() (n int, err error) {
		for e, err := range kv.(kvstore.Watcher).Watch(ctx, listed) {
			if err != nil || e.Kind != kvstore.Stored {
				return n, errors.Join(err, e.Cause)
			}
			n++
		}
		return n, nil
	}
	return way{name, scan, watch}
}

// mirrorWay compares a mirror with a scan that decodes the values into a map.
func mirrorWay(ctx context.Context, name string, kv kvstore.KV) way {
	scan := func() (int, error) {
		values := map[string]int{}
		for it, err := range typed.New[int](kv, nil).Scan(ctx, listed) {
			if err != nil {
				return 0, err
			}
			values[it.Name()] = it.Value
		}
		return len(values), nil
	}
	watch := func() (n int, err error) {
		m, err := typed.NewMirror[int](ctx, kv, nil, listed)
		if err != nil {
			return 0, err
		}
		for range m.All() {
			n++
		}
		return n, m.Close()
	}
	return way{name, scan, watch}
}

// countAnswer counts the lines with a key, up to the end of a scan or of a first state.
func countAnswer(url string) (n int, err error) {
	answer, err := http.Get(url)
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	lines := bufio.NewScanner(answer.Body)
	for lines.Scan() && string(lines.Bytes()) != "event: caught_up" {
		if bytes.Contains(lines.Bytes(), []byte(`"key":`)) {
			n++
		}
	}
	return n, lines.Err()
}

type lineCounter int

func (c *lineCounter) Write(b []byte) (int, error) {
	*c += lineCounter(bytes.Count(b, []byte("\n")))
	return len(b), nil
}

func cpuTime() time.Duration {
	used, _ := run.CPUTime() // it is 0 where the system does not tell
	return used
}
