// Package metrics says which series a node has, for /metrics, the console and contrib/telemetry/kvprom.
// That module has versions of its own, and its released ones must build with every later store: so this
// path and its exported names stay.
package metrics

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/release"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/cluster"
)

// prefix begins the names of a node's own metrics.
const prefix = "kvstore_"

// These describe the one histogram, which is made of kvstore.Metrics.Latencies.
const (
	LatencyName = prefix + "call_duration_seconds"
	LatencyHelp = "Duration of the calls to this node, by call and level."
)

// A Sample is the value of a counter or a gauge. Samples of one name differ in the values of their labels.
type Sample struct {
	Name, Help string
	Labels     map[string]string
	Value      float64
}

// IsCounter reports whether the metric of that name is a counter, rather than a gauge.
func IsCounter(name string) bool { return strings.HasSuffix(name, "_total") }

// Read gives all that a node has to tell. health says whether the node is ready. A node that is closed
// tells nothing of its cluster.
func Read(ctx context.Context, db *kvstore.DB, health func(context.Context) error) ([]Sample, []kvstore.Latency) {
	var (
		healthErr error
		asking    sync.WaitGroup // both may wait for a member that is frozen
	)
	asking.Go(func() { healthErr = health(access.AsObserver(ctx)) })
	s, err := db.Status(ctx)
	asking.Wait()

	all := []Sample{readinessSample(healthErr)}
	if err == nil {
		all = append(all, nodeInfo(&s))
		all = append(all, OfCluster(&s)...)
		all = append(all, OfTraffic(db)...)
	}
	m := db.Metrics()
	return append(all, OfNode(&m)...), m.Latencies
}

// Kinds gives at least one sample of each name that Read can give, with the names of its labels. The
// values mean nothing.
func Kinds() []Sample {
	s := &kvstore.Status{Members: make([]kvstore.MemberStatus, 1)}
	m := &kvstore.Metrics{Limits: make([]kvstore.Limit, 1)}
	return slices.Concat([]Sample{readinessSample(nil), nodeInfo(s)}, OfCluster(s), trafficSamples(map[cluster.Site]cluster.Traffic{{}: {}}), OfNode(m))
}

func readinessSample(healthErr error) Sample {
	return Sample{Name: prefix + "ready", Help: "Whether /readyz succeeds.", Value: toFloat(healthErr == nil)}
}

func nodeInfo(s *kvstore.Status) Sample {
	self := readCluster(s).self
	labels := map[string]string{"cluster": s.Cluster, "node": s.NodeID, "zone": self.Zone, "data_center": self.DataCenter}
	return Sample{prefix + "node_info", "The names of this node; always 1.", labels, 1}
}

// OfNode gives the samples that need no other member.
func OfNode(m *kvstore.Metrics) []Sample {
	var near, used []Sample
	for _, l := range m.Limits {
		labels := map[string]string{"resource": l.Resource}
		near = append(near, Sample{prefix + "limit_near", "Whether the node is near a limit; its status says what to change.", labels, toFloat(l.Near)})
		used = append(used, Sample{prefix + "limit_used_ratio", "The share that is used of something that can run out.", labels, float64(l.Used) / float64(l.Most)})
	}
	return slices.Concat(sampleRows(nodeRows, m), []Sample{buildInfo()}, near, used)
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

// OfCluster gives what a status tells.
func OfCluster(s *kvstore.Status) (all []Sample) {
	in := map[string]float64{}
	for _, m := range s.Members {
		in[m.State]++
	}
	for _, state := range []string{"alive", "suspect", "dead", "unknown"} {
		all = append(all, Sample{prefix + "members", "Members, by their state as this node sees it.", map[string]string{"state": state}, in[state]})
	}
	return slices.Concat(all, sampleRows(clusterRows, readCluster(s)), linkSamples(s))
}

func buildInfo() Sample {
	labels := map[string]string{"version": release.Version, "go_version": runtime.Version()}
	return Sample{prefix + "build_info", "The versions of kvstore and Go; always 1.", labels, 1}
}

// linkSamples adds up this node's links by the zone that they lead to. A series for each member would make
// their number squared.
func linkSamples(s *kvstore.Status) (all []Sample) {
	type total struct{ down, trip float64 }
	siteOf := map[string]cluster.Site{}
	totals := map[cluster.Site]*total{}
	for _, m := range s.Members {
		siteOf[m.ID] = cluster.Site{Centre: m.DataCenter, Zone: m.Zone}
		totals[siteOf[m.ID]] = new(total)
	}
	for _, l := range s.Links {
		if t := totals[siteOf[l.To]]; l.From == s.NodeID {
			*t = total{t.down + toFloat(!l.Up), max(t.trip, l.RoundTrip.Seconds())}
		}
	}
	for to, t := range totals {
		labels := siteLabels(to)
		all = append(all,
			Sample{prefix + "links_down", "Members that this node does not reach, by their zone.", labels, t.down},
			Sample{prefix + "link_round_trip_seconds", "The longest round trip to a member, by its zone.", labels, t.trip})
	}
	return sortSamples(all)
}

// OfTraffic gives the bytes by the zone that they went to. A status cannot tell them, since it lacks former members.
func OfTraffic(db *kvstore.DB) []Sample {
	v := bridge.NodeOf[kvstore.Item, kvstore.Consistency](db).View()
	if v == nil {
		return nil
	}
	return trafficSamples(v.Traffic())
}

func trafficSamples(sites map[cluster.Site]cluster.Traffic) (all []Sample) {
	for to, t := range sites {
		labels := siteLabels(to)
		all = append(all,
			Sample{prefix + "link_sent_bytes_total", "Requests of this node to the members of a zone.", labels, float64(t.Sent)},
			Sample{prefix + "link_received_bytes_total", "Replies to this node from the members of a zone.", labels, float64(t.Received)})
	}
	return sortSamples(all)
}

func siteLabels(to cluster.Site) map[string]string {
	return map[string]string{"to_data_center": to.Centre, "to_zone": to.Zone}
}

func sortSamples(all []Sample) []Sample {
	slices.SortFunc(all, func(a, b Sample) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(fmt.Sprint(a.Labels), fmt.Sprint(b.Labels)))
	})
	return all
}

func sampleRows[Reading any](rows []row[Reading], r Reading) []Sample {
	all := make([]Sample, len(rows))
	for i, row := range rows {
		all[i] = Sample{Name: prefix + row.name, Help: row.help, Value: toFloat(row.value(r))}
	}
	return all
}

// toFloat is any kind of number as a float, or a bool as 0 or 1.
func toFloat(value any) float64 {
	switch value {
	case true:
		return 1
	case false:
		return 0
	}
	return reflect.ValueOf(value).Convert(reflect.TypeFor[float64]()).Float()
}
