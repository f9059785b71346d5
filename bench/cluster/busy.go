package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file contains the "busy" suite, in which all callers contend for one key. It also runs workloads over many
// keys, to check that the handling of contention does not slow them down.

const (
	// callAdd increments a random counter.
	callAdd = "add"

	// updateRate is the number of background Updates per second, across all nodes, while reads are measured.
	updateRate = 100
	// updatersPerNode is the number of callers in each node that make the background Updates. They can sustain
	// updateRate even if each Update takes half a second.
	updatersPerNode = 16
)

func init() {
	ours := []string{"kvstore"}
	released := []string{releasedSystem}
	reads := mix{Gets: 100}
	increments := mix{Call: callGetAndSwap}
	adds := mix{Call: callAdd}
	suites["busy"] = suite{
		workloads: []workload{
			// The key is written to all owners first. An Update would leave one owner behind, which would disturb
			// the first reads.
			{name: "read-quiet", mix: reads, keys: 1, systems: ours},
			{name: "read-updated", mix: reads, keys: 1, systems: ours, measure: (*cluster).measureDuringUpdates},
			{name: "update-shared", mix: increments, keys: 1},
			{name: "add-untouched", mix: adds, keys: 1, systems: released},
			{name: "add-touched", mix: adds, keys: 1, reusesCluster: true, systems: ours, measure: (*cluster).measureAfterTouch},
			{name: "update-running", mix: increments, keys: 1, systems: ours, measure: (*cluster).measureWithVictim},
			{name: "update-frozen", mix: increments, keys: 1, reusesCluster: true,
				systems: ours, measure: (*cluster).measureWithVictim, fault: freeze},
			{name: "put-many"},
			{name: "get-many", mix: reads},
			{name: "add-many", mix: adds},
		},
		warm: 500 * time.Millisecond, time: 2 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
		pairs: []peerComparison{
			{"update-shared", "kvstore", "etcd"},
			{"put-many", "kvstore", releasedSystem},
			{"get-many", "kvstore", releasedSystem},
			{"add-many", "kvstore", releasedSystem},
		},
	}
	our := func(workload string) cell { return cell{Workload: workload, System: "kvstore"} }
	selfComparisons = append(selfComparisons,
		selfComparison{"p99 of readers beside Updates, against none", our("read-updated"), our("read-quiet"), p99Of},
		selfComparison{"rate of Adds to a touched counter, against an untouched one of the release",
			our("add-touched"), cell{Workload: "add-untouched", System: releasedSystem}, rateOf},
		selfComparison{"rate of Updates with one owner frozen, against none", our("update-frozen"), our("update-running"), rateOf},
	)
}

// measureDuringUpdates runs measureSteady while the nodes take turns issuing Updates at a fixed rate.
func (c *cluster) measureDuringUpdates(ctx context.Context, o options, w workload) (outcome, error) {
	began := time.Now()
	gap := time.Second / updateRate
	if _, err := c.runOnAll(func(i int) command {
		return command{Do: "arrive", Mix: mix{Call: callUpdate}, Callers: updatersPerNode,
			Rate: updateRate / float64(len(c.nodes)), From: began.Add(time.Duration(i) * gap)}
	}); err != nil {
		return outcome{}, err
	}
	// This offset must match the start of the measurement in measureSteady.
	from := time.Since(began) + startDelay + o.warm
	r, err := c.measureSteady(ctx, o, w)
	if err != nil {
		return r, err
	}
	answers, err := c.runOnAll(func(int) command { return command{Do: "cease", Until: began.Add(from + o.time)} })
	updates := 0
	for i, a := range answers {
		for _, u := range a.Waits {
			if ended := time.Duration(i)*gap + u.Due + u.Took; ended >= from && ended < from+o.time {
				updates++
			}
		}
	}
	const phase = "beside Updates"
	r.Figures = figures{
		{Of: phase, Name: "p50 us", Value: r.P50},
		{Of: phase, Name: "p99 us", Value: r.P99},
		{Of: phase, Name: "Updates a second", Value: float64(updates) / o.time.Seconds()},
	}
	return r, err
}

// measureAfterTouch calls Touch on the workload's counter and then runs measureSteady.
func (c *cluster) measureAfterTouch(ctx context.Context, o options, w workload) (outcome, error) {
	if _, err := runCommand(c.nodes[:1], "touch"); err != nil {
		return outcome{}, err
	}
	return c.measureSteady(ctx, o, w)
}

// measureWithVictim runs measureSteady with callers in all nodes except one, the victim, to which it applies the
// workload's fault, if any. Each round picks a different victim, because the owners of a key do not receive equal
// numbers of requests.
func (c *cluster) measureWithVictim(ctx context.Context, o options, w workload) (outcome, error) {
	if c.system.dial != nil || len(c.nodes) < 3 {
		return outcome{}, errors.New("this takes 3 nodes or more, with the callers in them")
	}
	victim := o.round % len(c.nodes)
	if w.fault != nil {
		if err := w.fault(c.nodes[victim].cmd); err != nil {
			return outcome{}, err
		}
	}
	others := &cluster{system: c.system, nodes: slices.Delete(slices.Clone(c.nodes), victim, victim+1)}
	return others.measureSteady(ctx, o, w)
}

// counterKey returns the key of counter i. Its prefix avoids collisions with the keys of plain values.
func (l load) counterKey(i int) string { return "#" + l.key(i) }

func (l load) addToCounter(ctx context.Context, i int) error {
	n, ok := l.store.(kvNode)
	if !ok {
		return fmt.Errorf("this system has no %s", callAdd)
	}
	return n.db.Counter(l.counterKey(i)).Add(ctx, 1)
}

// touchCounter creates the first counter, and touches it.
func (l load) touchCounter(ctx context.Context) error {
	n, ok := l.store.(interface {
		touch(ctx context.Context, key string) error
	})
	if !ok {
		return errors.New("this system has no Touch")
	}
	if err := retry(ctx, func() error { return l.addToCounter(ctx, 0) }); err != nil {
		return err
	}
	return retry(ctx, func() error { return n.touch(ctx, l.counterKey(0)) })
}
