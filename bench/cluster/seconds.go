package main

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file has the suite that measures briefly, one workload after the other on the same cluster,
// so that each meets what those before it left behind.

func init() {
	suites["seconds"] = suite{
		workloads: []workload{
			{name: "put-first", systems: []string{"kvstore", "clients", "nats", "redis"}},
			{name: "get", mix: mix{Gets: 100}, follows: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "mixed", mix: mix{Gets: 95, Zipf: true}, follows: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-one", mix: mix{Level: one}, follows: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-later", follows: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-1k", valueBytes: 1024, follows: true, systems: []string{"kvstore", "etcd"}},
			{name: "lazy-first", unsynced: true, systems: []string{"clients"}},
			{name: "lazy-one", mix: mix{Level: one}, unsynced: true, follows: true, systems: []string{"clients"}},
			{name: "lazy-later", unsynced: true, follows: true, systems: []string{"clients"}},
			{name: "lazy-one-inside", mix: mix{Level: one}, unsynced: true, follows: true, inside: true, systems: []string{"clients"}},
			{name: "lazy-last", unsynced: true, follows: true, systems: []string{"clients"}},
			{name: "frozen", fault: freeze, systems: []string{"kvstore"}},
		},
		warm: 300 * time.Millisecond, time: time.Second, deadline: 5 * time.Second, measure: (*cluster).second,
	}
}

// second is steady. A fault needs more time, to have a rate before it and to show what piles up.
func (c *cluster) second(ctx context.Context, o options, w workload) (outcome, error) {
	if w.fault != nil {
		o.warm = o.warm + o.time*3/2
		o.time = 3 * o.time
		return c.failure(ctx, o, w)
	}
	if w.inside && c.system.dial != nil {
		c = &cluster{nodes: c.nodes[:len(c.nodes)-c.system.callerProcesses()]}
	}
	return c.steady(ctx, o, w)
}

// A contrast compares two workloads of kvstore.
type contrast struct {
	name        string
	of, against cell
	figure      func(result) float64
}

var contrasts = []contrast{
	{"rate of lazy puts after puts at One, against before", cell{Workload: "lazy-later", System: "clients"}, cell{Workload: "lazy-first", System: "clients"}, rateOf},
	{"the same after embedded puts at One", cell{Workload: "lazy-last", System: "clients"}, cell{Workload: "lazy-first", System: "clients"}, rateOf},
	{"CPU of a put through clients, against an embedded one", cell{Workload: "put-first", System: "clients"}, cell{Workload: "put-first", System: "kvstore"}, cpuOf},
	{"the same after other work", cell{Workload: "put-later", System: "clients"}, cell{Workload: "put-later", System: "kvstore"}, cpuOf},
}

func rateOf(r result) float64 { return r.OpsPerSecond }
func p99Of(r result) float64  { return r.P99 }
func cpuOf(r result) float64  { return r.CPU }

// addContrasts adds those whose cells are among the results.
func (t *table) addContrasts(results rounds) {
	only := func(c cell) rounds {
		return slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Workload != c.Workload || r.System != c.System })
	}
	for _, c := range contrasts {
		if ratios := only(c.of).over(only(c.against), c.figure); len(ratios) > 0 {
			t.Head = []string{"kvstore against itself", "ratio"}
			t.Add(c.name, meter.Ranged(ratios))
		}
	}
}
