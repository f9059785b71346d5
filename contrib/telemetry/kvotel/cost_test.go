package kvotel_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel"

	"example.com/kvstore"
	"example.com/kvstore/contrib/telemetry/kvotel"
)

// BenchmarkNoProvider reports the time of a quorum get through the wrapper over that of one without it.
// The two take turns and the median of the pairs counts, so that other load on the machine cancels out.
//
//	go test -run '^$' -bench NoProvider -count 5 ./kvotel
func BenchmarkNoProvider(b *testing.B) {
	if otel.GetTracerProvider() != placeholder {
		b.Skip("a test has set a provider; run the benchmark with -run '^$'")
	}
	// A turn is short, so that both of a pair meet the same load, but long beside a reading of the clock.
	for _, c := range []struct{ nodes, getsInATurn int }{{3, 3}, {1, 100}} {
		db := openCluster(b, c.nodes)
		_, err := db.Put(b.Context(), "k", make([]byte, 100), kvstore.All)
		require.NoError(b, err)
		b.Run(fmt.Sprint("nodes=", c.nodes), func(b *testing.B) { compare(b, db, kvotel.Wrap(db), c.getsInATurn) })
	}
}

func compare(b *testing.B, plain, wrapped kvstore.Store, gets int) {
	var ratios, plainTimes []float64
	for b.Loop() {
		var without, with float64
		if len(ratios)%2 == 0 {
			without = timeGets(b, plain, gets)
			with = timeGets(b, wrapped, gets)
		} else {
			with = timeGets(b, wrapped, gets)
			without = timeGets(b, plain, gets)
		}
		ratios = append(ratios, with/without)
		plainTimes = append(plainTimes, without)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(median(plainTimes), "ns/plain-get")
	b.ReportMetric(median(ratios), "wrapped/plain")
}

// timeGets gives the nanoseconds of one get, as the mean of a turn.
func timeGets(b *testing.B, s kvstore.Store, gets int) float64 {
	ctx, began := b.Context(), time.Now()
	for range gets {
		if _, err := s.Get(ctx, "k"); err != nil {
			b.Fatal(err)
		}
	}
	return float64(time.Since(began)) / float64(gets)
}

func median(all []float64) float64 {
	slices.Sort(all)
	return all[len(all)/2]
}

// openCluster gives the first of some nodes on loopback, when all own their partitions.
func openCluster(b *testing.B, nodes int) *kvstore.DB {
	first := open(b, &kvstore.Options{Listen: "127.0.0.1:0"})
	require.NoError(b, first.Ready(b.Context()))
	for range nodes - 1 {
		db := open(b, &kvstore.Options{Listen: "127.0.0.1:0", Seeds: []string{first.Addr()}})
		require.NoError(b, db.Ready(b.Context()))
	}
	require.Eventually(b, func() bool {
		s, err := first.Status(b.Context())
		return err == nil && s.Change == nil && s.MissingReplicas == s.N-nodes
	}, time.Minute, 50*time.Millisecond)
	return first
}
