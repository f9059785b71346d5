package admin

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/internal/web/metrics"
)

// A prometheusWriter formats metrics in the Prometheus text format, version 0.0.4.
type prometheusWriter struct {
	bytes.Buffer
	name string // name of the current metric family
}

// startFamily writes the HELP and TYPE lines of a metric.
func (p *prometheusWriter) startFamily(name, kind, help string) {
	p.name = name
	fmt.Fprintf(p, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", name, helpEscapes.Replace(help), kind)
}

var helpEscapes = strings.NewReplacer(`\`, `\\`, "\n", `\n`)

var labelEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// writeSample writes one sample of the current family. labels alternates between names and values.
func (p *prometheusWriter) writeSample(suffix string, value any, labels ...string) {
	var pairs []string
	for i := 0; i < len(labels); i += 2 {
		pairs = append(pairs, labels[i]+`="`+labelEscapes.Replace(strings.ToValidUTF8(labels[i+1], "\uFFFD"))+`"`)
	}
	if pairs != nil {
		suffix += "{" + strings.Join(pairs, ",") + "}"
	}
	fmt.Fprintln(p, p.name+suffix, value)
}

// writeMetrics writes counters and gauges. Samples with the same name must be adjacent.
func (p *prometheusWriter) writeMetrics(all []Metric) {
	for _, m := range all {
		switch {
		case m.Name == p.name:
		case metrics.IsCounter(m.Name):
			p.startFamily(m.Name, "counter", m.Help)
		default:
			p.startFamily(m.Name, "gauge", m.Help)
		}
		var labels []string
		for _, name := range labelNames(m) {
			labels = append(labels, name, m.Labels[name])
		}
		p.writeSample("", strconv.FormatFloat(m.Value, 'f', -1, 64), labels...)
	}
}

// labelNames returns the label names of m in output order, which is normally alphabetical. The labels of
// kvstore_node_info keep a fixed order, because users' scripts may depend on it.
func labelNames(m Metric) []string {
	if m.Name == "kvstore_node_info" {
		return []string{"cluster", "node", "zone", "data_center"}
	}
	return slices.Sorted(maps.Keys(m.Labels))
}

func (p *prometheusWriter) writeHistogram(h kvstore.Latency) {
	labels := []string{"call", h.Call, "level", h.Level}
	for i, bound := range h.Bounds {
		p.writeSample("_bucket", h.Within[i], append(labels, "le", strconv.FormatFloat(bound.Seconds(), 'g', -1, 64))...)
	}
	p.writeSample("_bucket", h.Count, append(labels, "le", "+Inf")...)
	p.writeSample("_sum", h.Sum, labels...)
	p.writeSample("_count", h.Count, labels...)
}
