package admin

import (
	"cmp"
	"net/http"
	"reflect"
	"slices"
	"sync"

	"example.com/kvstore"
)

// A Metric is one sample for /metrics and the console: of a counter if its name ends in "_total",
// else of a gauge. Samples of one name differ in their labels.
type Metric struct {
	// Name is the whole name, such as "shop_orders_total", and Help a sentence about it.
	Name, Help string
	Labels     map[string]string
	Value      float64
}

// prefix begins the names of a node's own metrics.
const prefix = "kvstore_"

func (h *handler) metrics(w http.ResponseWriter, r *http.Request) {
	var (
		p      page
		asking sync.WaitGroup // both may wait for a member that is frozen
	)
	asking.Go(func() {
		p.metrics([]Metric{{Name: prefix + "ready", Help: "Whether /readyz succeeds.", Value: number(h.health(r.Context()) == nil)}})
	})
	s, err := h.db.Status(r.Context())
	asking.Wait()
	if err == nil {
		p.nodeInfo(&s)
		p.metrics(clusterMetrics(&s))
	}
	m := h.db.Metrics()
	p.family(prefix+"call_duration_seconds", "histogram", "Duration of the calls to this node, by call and level.")
	for _, h := range m.Latencies {
		p.histogram(h)
	}
	p.metrics(h.nodeMetrics(&m))
	send(w, "text/plain; version=0.0.4; charset=utf-8", p.Bytes())
}

func (p *page) nodeInfo(s *kvstore.Status) {
	self := readCluster(s).self
	p.family(prefix+"node_info", "gauge", "The names of this node; always 1.")
	p.sample("", 1, "cluster", s.Cluster, "node", s.NodeID, "zone", self.Zone, "data_center", self.DataCenter)
}

func readCluster(s *kvstore.Status) *clusterReading {
	r := &clusterReading{Status: s}
	for _, m := range s.Members {
		if m.Self {
			r.self = m
		}
		if m.Silent {
			r.silent++
		}
	}
	return r
}

func clusterMetrics(s *kvstore.Status) (all []Metric) {
	in := map[string]float64{}
	for _, m := range s.Members {
		in[m.State]++
	}
	for _, state := range []string{"alive", "suspect", "dead", "unknown"} {
		all = append(all, Metric{prefix + "members", "Members, by their state as this node sees it.", map[string]string{"state": state}, in[state]})
	}
	return slices.Concat(all, take(clusterRows, readCluster(s)), linkMetrics(s))
}

// nodeMetrics are those that need no other member: the node's, and then the service's.
func (h *handler) nodeMetrics(m *kvstore.Metrics) []Metric {
	all := append(take(nodeRows, m), buildInfo())
	var more []Metric
	for _, l := range m.Limits {
		labels := map[string]string{"resource": l.Resource}
		more = append(more,
			Metric{prefix + "limit_used_ratio", "The share that is used of something that can run out.", labels, float64(l.Used) / float64(l.Most)},
			Metric{prefix + "limit_near", "Whether the node is near a limit; its status says what to change.", labels, number(l.Near)})
	}
	if h.opts.Metrics != nil {
		more = append(more, h.opts.Metrics()...)
	}
	slices.SortStableFunc(more, func(a, b Metric) int { return cmp.Compare(a.Name, b.Name) })
	return append(all, more...)
}

func take[Reading any](rows []row[Reading], r Reading) []Metric {
	all := make([]Metric, len(rows))
	for i, row := range rows {
		all[i] = Metric{Name: prefix + row.name, Help: row.help, Value: number(row.value(r))}
	}
	return all
}

// number is any kind of number as a float, or a bool as 0 or 1.
func number(value any) float64 {
	switch value {
	case true:
		return 1
	case false:
		return 0
	}
	return reflect.ValueOf(value).Convert(reflect.TypeFor[float64]()).Float()
}
