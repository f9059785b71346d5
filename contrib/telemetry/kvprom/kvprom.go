// Package kvprom adds the metrics of a node to a service's own Prometheus registry.
//
//	prometheus.MustRegister(kvprom.NewCollector(db))
//
// The series are those that package admin serves at /metrics, so the dashboard and the alerts in
// contrib/monitoring work with either. docs/monitoring.md lists them.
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

// collectTimeout bounds the wait for members that do not answer.
const collectTimeout = 30 * time.Second

// A metricFamily is the samples of one name.
type metricFamily struct {
	desc   *prometheus.Desc
	kind   prometheus.ValueType
	labels []string // in the order of desc
}

type collector struct {
	db       *kvstore.DB
	families map[string]metricFamily // by name
	latency  *prometheus.Desc
}

// NewCollector gives a collector of db's metrics, and has db measure latencies from now on. Each scrape asks
// the other members how they are. After db is closed, kvstore_ready is 0 and the counters keep their last values.
//
// To register several nodes in one registry, give each a label such as "store" with prometheus.WrapRegistererWith.
// The registry refuses one that a metric has already, such as "node", "cluster" or "zone".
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
		// The name of a zone may be any bytes, and Prometheus takes only UTF-8.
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
