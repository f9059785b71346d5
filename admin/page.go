package admin

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"example.com/kvstore"
)

// A page is written in the text format of Prometheus, version 0.0.4.
type page struct {
	bytes.Buffer
	name string // of the family that was begun last
}

// family begins the samples of one metric.
func (p *page) family(name, kind, help string) {
	p.name = "kvstore_" + name
	fmt.Fprintf(p, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", p.name, help, kind)
}

var labelEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// sample adds a line to the family. labels are names and values in turn.
func (p *page) sample(suffix string, value any, labels ...string) {
	var pairs []string
	for i := 0; i < len(labels); i += 2 {
		pairs = append(pairs, labels[i]+`="`+labelEscapes.Replace(strings.ToValidUTF8(labels[i+1], "\uFFFD"))+`"`)
	}
	if pairs != nil {
		suffix += "{" + strings.Join(pairs, ",") + "}"
	}
	switch value {
	case true:
		value = 1
	case false:
		value = 0
	}
	fmt.Fprintln(p, p.name+suffix, value)
}

// single adds a metric with one sample: a counter if its name says so, else a gauge.
func (p *page) single(name string, value any, help string) {
	kind := "gauge"
	if strings.HasSuffix(name, "_total") {
		kind = "counter"
	}
	p.family(name, kind, help)
	p.sample("", value)
}

func (p *page) histogram(h kvstore.Latency) {
	labels := []string{"call", h.Call, "level", h.Level}
	for i, bound := range h.Bounds {
		p.sample("_bucket", h.Within[i], append(labels, "le", strconv.FormatFloat(bound.Seconds(), 'g', -1, 64))...)
	}
	p.sample("_bucket", h.Count, append(labels, "le", "+Inf")...)
	p.sample("_sum", h.Sum, labels...)
	p.sample("_count", h.Count, labels...)
}
