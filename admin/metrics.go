package admin

import (
	"cmp"
	"net/http"
	"slices"

	"example.com/kvstore/internal/web/metrics"
)

// A Metric is one sample for /metrics and the console. It is a counter if its name ends in "_total", and a gauge
// otherwise. Samples with the same name must have different labels.
type Metric struct {
	// Name is the full metric name, such as "shop_orders_total". Help describes the metric in one sentence.
	Name, Help string
	Labels     map[string]string
	Value      float64
}

func (h *handler) serveMetrics(w http.ResponseWriter, r *http.Request) {
	own, latencies := metrics.Read(r.Context(), h.db, h.checkHealth)
	var p prometheusWriter
	p.startFamily(metrics.LatencyName, "histogram", metrics.LatencyHelp)
	for _, l := range latencies {
		p.writeHistogram(l)
	}
	p.writeMetrics(h.withServiceMetrics(own))
	writeBody(w, "text/plain; version=0.0.4; charset=utf-8", p.Bytes())
}

// withServiceMetrics returns the node's own samples, followed by the samples from Options.Metrics sorted by name.
func (h *handler) withServiceMetrics(own []metrics.Sample) (all []Metric) {
	for _, s := range own {
		all = append(all, Metric(s))
	}
	if h.opts.Metrics != nil {
		all = append(all, h.opts.Metrics()...)
	}
	slices.SortStableFunc(all[len(own):], func(a, b Metric) int { return cmp.Compare(a.Name, b.Name) })
	return all
}
