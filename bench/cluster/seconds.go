package main

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file contains the "seconds" suite. It runs short workloads back to back on one cluster, so that each is
// affected by the background work of its predecessors.

func init() {
	suites["seconds"] = suite{
		workloads: []workload{
			{name: "put-first", systems: []string{"kvstore", "clients", "nats", "redis"}},
			{name: "get", mix: mix{Gets: 100}, reusesCluster: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "mixed", mix: mix{Gets: 95, Zipf: true}, reusesCluster: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-one", mix: mix{Level: one}, reusesCluster: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-later", reusesCluster: true, systems: []string{"kvstore", "clients", "etcd", "redis"}},
			{name: "put-1k", valueBytes: 1024, reusesCluster: true, systems: []string{"kvstore", "etcd"}},
			{name: "lazy-first", unsynced: true, systems: []string{"clients"}},
			{name: "lazy-one", mix: mix{Level: one}, unsynced: true, reusesCluster: true, systems: []string{"clients"}},
			{name: "lazy-later", unsynced: true, reusesCluster: true, systems: []string{"clients"}},
			{name: "lazy-one-inside", mix: mix{Level: one}, unsynced: true, reusesCluster: true,
				callersInNodes: true, systems: []string{"clients"}},
			{name: "lazy-last", unsynced: true, reusesCluster: true, systems: []string{"clients"}},
			{name: "frozen", fault: freeze, systems: []string{"kvstore"}},
		},
		warm: 300 * time.Millisecond, time: time.Second, deadline: 5 * time.Second, measure: (*cluster).measureBriefly,
	}
}

// measureBriefly runs a workload of the "seconds" suite. A workload with a fault gets more time, to establish the
// rate before the fault and to reveal any backlog after it.
func (c *cluster) measureBriefly(ctx context.Context, o options, w workload) (outcome, error) {
	if w.fault != nil {
		o.warm += o.time * 3 / 2
		o.time = 3 * o.time
		return c.measureFailure(ctx, o, w)
	}
	if w.callersInNodes && c.system.dial != nil {
		c = &cluster{nodes: c.nodes[:len(c.nodes)-c.system.callerProcesses()]}
	}
	return c.measureSteady(ctx, o, w)
}

// A selfComparison is the ratio of one figure between two measurements of kvstore.
type selfComparison struct {
	name              string
	subject, baseline cell
	figure            func(result) float64
}

var selfComparisons = []selfComparison{
	{"rate of lazy puts after puts at One, against before", cell{Workload: "lazy-later", System: "clients"},
		cell{Workload: "lazy-first", System: "clients"}, rateOf},
	{"the same after embedded puts at One", cell{Workload: "lazy-last", System: "clients"},
		cell{Workload: "lazy-first", System: "clients"}, rateOf},
	{"CPU of a put through clients, against an embedded one", cell{Workload: "put-first", System: "clients"},
		cell{Workload: "put-first", System: "kvstore"}, cpuOf},
	{"the same after other work", cell{Workload: "put-later", System: "clients"}, cell{Workload: "put-later", System: "kvstore"}, cpuOf},
}

func rateOf(r result) float64 { return r.OpsPerSecond }
func p99Of(r result) float64  { return r.P99 }
func cpuOf(r result) float64  { return r.CPU }

// addSelfComparisons adds a row for each selfComparison whose two measurements are both in results.
func (t *table) addSelfComparisons(results roundResults) {
	only := func(c cell) roundResults {
		return slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Workload != c.Workload || r.System != c.System })
	}
	for _, c := range selfComparisons {
		if ratios := only(c.subject).ratiosTo(only(c.baseline), c.figure); len(ratios) > 0 {
			t.Head = []string{"kvstore against itself", "ratio"}
			t.Add(c.name, meter.Ranged(ratios))
		}
	}
}
