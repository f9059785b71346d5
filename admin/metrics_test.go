package admin

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// matches gives the first group of each match.
func matches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

func TestDashboardAlertsAndDocs(t *testing.T) {
	read := func(name string) string {
		b, err := os.ReadFile("../" + name)
		require.NoError(t, err)
		return string(b)
	}
	const name = `(kvstore_\w+)`
	process := func() []Metric {
		all := append(RuntimeMetrics(), CertificateExpiry("node", &x509.Certificate{})...)
		for _, name := range matches(name, read("cmd/kvctl/metrics.go")) {
			all = append(all, Metric{Name: name, Help: "Of kvctl."})
		}
		return all
	}
	db := open(t, nil)
	require.Eventually(t, func() bool { return db.Metrics().Limits != nil }, time.Minute, 20*time.Millisecond)
	text := get(Handler(db, &Options{Metrics: process}), "/metrics").Body.String()
	require.Regexp(t, `^(# HELP \w+ .+\n# TYPE \w+ \w+\n(\w+({.+})? [-+.e0-9]+\n)+)+$`, text)
	const stale = "docs/metrics.md is out of date; run: go test -C cmd/kvctl -run Page . -rewrite"
	require.ElementsMatch(t, matches("# TYPE "+name, text), matches(name, read("docs/metrics.md")), stale)
	require.Subset(t, matches("`(\\w+)`", read("docs/metrics.md")), matches(`# TYPE (\w+)`, text), stale)
	dashboard := read("contrib/monitoring/dashboard.json")
	require.True(t, json.Valid([]byte(dashboard)))
	for _, file := range []string{dashboard, read("contrib/monitoring/alerts.yml")} {
		require.NotEmpty(t, matches(name, file))
		require.Subset(t, matches("(?m)^"+name, text), matches(name, file))
		for _, counter := range matches(`(?:rate|increase)\(`+name, file) {
			require.Regexp(t, "_(total|bucket|count)$", counter)
		}
	}
}

func TestLabelsStayText(t *testing.T) {
	p := prometheusWriter{name: "m"}
	p.writeSample("", 1, "zone", "a\"} 1\n\\\xff")
	require.Equal(t, `m{zone="a\"} 1\n\\`+"\uFFFD\"} 1\n", p.String())
}

func TestLatencies(t *testing.T) {
	withProbes(t, kvtest.Options{Nodes: 1}, func(c probed) {
		db := c.Node(0).DB()
		require.NoError(c.T, db.Delete(ctx, "k", kvstore.AtLeast(1)))
		c.SlowDisk(0, 30*time.Millisecond)
		c.fill(1)
		var callers sync.WaitGroup
		for range 50 {
			callers.Go(func() { db.Get(ctx, "absent", kvstore.LocalOne) })
		}
		callers.Wait()
		db.GetMany(ctx, []string{"a", "b"}, kvstore.All)
		db.Apply(ctx, &kvstore.Batch{})
		db.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return nil, nil })
		db.Counter("n").Add(ctx, 1, kvstore.One)
		for range db.Scan(ctx, kvstore.All) {
		}
		text := c.get(0, "/metrics")
		for _, want := range []string{
			`bucket{call="put",level="quorum",le="0.025"} 0`, `bucket{call="put",level="quorum",le="0.05"} 1`, `sum{call="put",level="quorum"} 0.03\d*`,
			`count{call="get",level="local_one"} 50`, `count{call="get",level="quorum"} 0`, `count{call="delete",level="at_least"} 1`,
			`count{call="get_many",level="all"} 1`, `count{call="apply",level="quorum"} 1`, `count{call="update",level="quorum"} 1`,
			`count{call="mutate",level="one"} 1`, `count{call="scan",level="all"} \d+`,
		} {
			require.Regexp(c.T, "kvstore_call_duration_seconds_"+want+"\n", text)
		}
	})
}

func TestTimingAllocatesNothing(t *testing.T) {
	db := open(t, nil)
	read := func() { db.Get(ctx, "k", kvstore.One) }
	before := testing.AllocsPerRun(1000, read)
	require.Nil(t, db.Metrics().Latencies)
	db.MeasureLatencies()
	require.Equal(t, before, testing.AllocsPerRun(1000, read))
}

func BenchmarkTiming(b *testing.B) {
	db := open(b, nil)
	_, err := db.Put(ctx, "k", make([]byte, 100))
	require.NoError(b, err)
	for _, on := range []bool{false, true} {
		b.Run(fmt.Sprint("on=", on), func(b *testing.B) {
			for b.Loop() {
				db.Get(ctx, "k", kvstore.One)
			}
		})
		db.MeasureLatencies()
	}
}
