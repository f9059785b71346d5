package kvprom_test

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/contrib/telemetry/kvprom"
)

func open(t *testing.T, id string) *kvstore.DB {
	db, err := kvstore.Open("", &kvstore.Options{NodeID: id, Zone: "east"})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	require.NoError(t, db.Ready(t.Context()))
	return db
}

// scrape gives the text that Prometheus would get.
func scrape(t *testing.T, registry *prometheus.Registry) string {
	families, err := registry.Gather()
	require.NoError(t, err)
	var text strings.Builder
	for _, f := range families {
		_, err := expfmt.MetricFamilyToText(&text, f)
		require.NoError(t, err)
	}
	return text.String()
}

// series gives the comments of a text, and its samples without their values.
func series(text string) (all []string) {
	for line := range strings.Lines(text) {
		if line[0] != '#' {
			line = line[:strings.LastIndexByte(line, ' ')]
		}
		all = append(all, line)
	}
	return all
}

func TestTheSeriesAreThoseOfAdmin(t *testing.T) {
	db, registry := open(t, "a"), prometheus.NewPedanticRegistry()
	registry.MustRegister(kvprom.NewCollector(db))
	for range 3 {
		_, err := db.Put(t.Context(), "k", []byte("v"), kvstore.All)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return db.Metrics().Limits != nil }, time.Minute, 20*time.Millisecond)

	collected, page := scrape(t, registry), httptest.NewRecorder()
	admin.Handler(db, nil).ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
	// The library sorts the labels by their names.
	served := strings.Replace(page.Body.String(), `node="a",zone="east",data_center=""`, `data_center="",node="a",zone="east"`, 1)
	require.ElementsMatch(t, series(served), series(collected))
	for _, line := range []string{
		`kvstore_ready 1`,
		`kvstore_writes_total 3`,
		`kvstore_members{state="alive"} 1`,
		`kvstore_call_duration_seconds_count{call="put",level="all"} 3`,
		`kvstore_call_duration_seconds_bucket{call="put",level="all",le="10"} 3`,
	} {
		require.Contains(t, collected, "\n"+line+"\n")
	}
}

func TestAClosedNodeGivesWayToItsSuccessor(t *testing.T) {
	db, registry := open(t, "a"), prometheus.NewPedanticRegistry()
	first := kvprom.NewCollector(db)
	registry.MustRegister(first)
	require.NoError(t, db.Close())
	require.Contains(t, scrape(t, registry), "\nkvstore_ready 0\n")

	second := kvprom.NewCollector(open(t, "a"))
	require.ErrorAs(t, registry.Register(second), new(prometheus.AlreadyRegisteredError))
	require.True(t, registry.Unregister(first))
	registry.MustRegister(second)
	require.Contains(t, scrape(t, registry), "\nkvstore_ready 1\n")
}

func TestTwoNodesInOneRegistry(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	for _, id := range []string{"a", "b"} {
		prometheus.WrapRegistererWith(prometheus.Labels{"store": id}, registry).MustRegister(kvprom.NewCollector(open(t, id)))
	}
	require.Contains(t, scrape(t, registry), "\nkvstore_ready{store=\"a\"} 1\nkvstore_ready{store=\"b\"} 1\n")
}
