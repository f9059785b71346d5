// Package kvprom adds the metrics of a node to a service's own Prometheus registry.
//
//	prometheus.MustRegister(kvprom.NewCollector(db))
//
// It exports the same series that package admin serves at /metrics, so the dashboard and alerts in
// contrib/monitoring work with both packages. docs/metrics.md lists the series.
package kvprom

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"example.com/kvstore"
	"example.com/kvstore/internal/web/metrics"
)

// collectTimeout limits how long a scrape waits for unresponsive members.
const collectTimeout = 30 * time.Second

// A metricFamily describes all samples with the same metric name.
type metricFamily struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
	// labels holds the label names, in the same order as desc.
	labels []string
}

type collector struct {
	db *kvstore.DB
	// families is keyed by metric name.
	families map[string]metricFamily
	latency  *prometheus.Desc
}

// NewCollector returns a collector for db's metrics, and enables latency measurement in db. Each scrape queries the
// health of the other members. After db is closed, kvstore_ready is 0 and the counters keep their last values.
//
// To register several nodes in one registry, give each a label such as "store" with prometheus.WrapRegistererWith.
// The registry rejects a label that a metric already uses, such as "node", "cluster" or "zone".
func NewCollector(db *kvstore.DB) prometheus.Collector {
	db.MeasureLatencies()
	c := &collector{
		db:       db,
		families: map[string]metricFamily{},
		latency:  prometheus.NewDesc(metrics.LatencyName, metrics.LatencyHelp, []string{"call", "level"}, nil),
	}
	for _, s := range metrics.Kinds() {
		c.families[s.Name] = newMetricFamily(s)
	}
	return c
}

func newMetricFamily(s metrics.Sample) metricFamily {
	kind := prometheus.GaugeValue
	if metrics.IsCounter(s.Name) {
		kind = prometheus.CounterValue
	}
	labels := slices.Sorted(maps.Keys(s.Labels))
	return metricFamily{prometheus.NewDesc(s.Name, s.Help, labels, nil), kind, labels}
}

func (c *collector) Describe(out chan<- *prometheus.Desc) {
	out <- c.latency
	for _, f := range c.families {
		out <- f.desc
	}
}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), collectTimeout)
	defer cancel()
	samples, latencies := metrics.Read(ctx, c.db, c.db.Health)
	for _, s := range samples {
		out <- c.families[s.Name].metric(s)
	}
	for _, l := range latencies {
		out <- c.histogram(l)
	}
}

func (f metricFamily) metric(s metrics.Sample) prometheus.Metric {
	values := make([]string, len(f.labels))
	for i, name := range f.labels {
		// A zone name may contain arbitrary bytes, but Prometheus accepts only UTF-8.
		values[i] = strings.ToValidUTF8(s.Labels[name], "\uFFFD")
	}
	return prometheus.MustNewConstMetric(f.desc, f.kind, s.Value, values...)
}

func (c *collector) histogram(l kvstore.Latency) prometheus.Metric {
	buckets := make(map[float64]uint64, len(l.Bounds))
	for i, bound := range l.Bounds {
		buckets[bound.Seconds()] = l.Within[i]
	}
	return prometheus.MustNewConstHistogram(c.latency, l.Count, l.Sum, buckets, l.Call, l.Level)
}
