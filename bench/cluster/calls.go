package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file has the suites of the calls that services make, and measures their cells. calls_workloads.go says what
// the callers do, and each other calls_*.go how one system does it.

func init() {
	calls := suite{warm: 75 * time.Millisecond, time: 300 * time.Millisecond, deadline: 10 * time.Second,
		keys: plainKeys, sideBySide: true, measure: (*cluster).measureBurst}
	redis := calls
	redis.warm = 250 * time.Millisecond
	redis.time = time.Second
	for _, w := range callWorkloads {
		calls.workloads = append(calls.workloads, workload{name: w.name})
		for _, p := range []peerComparison{{w.name, "kvstore", "dragonboat"}, {w.name, "kvstore", "etcd"}, {w.name, "client", "valkey-primary"}, {w.name, "client", "postgres"}} {
			if !slices.Contains(w.unsupportedBy, p.peer) {
				calls.pairs = append(calls.pairs, p)
			}
		}
		if w.overRedis {
			redis.workloads = append(redis.workloads, workload{name: w.name})
			redis.pairs = append(redis.pairs, peerComparison{w.name, "resp-any", "valkey-primary"})
		}
	}
	calls.systems = []string{"kvstore", "client"} // The client also runs what neither of its peers can.
	suites["calls"], suites["redis"] = calls, redis
}

// A service is a store with the calls of these suites, each made as a user of that system would make it. A call that
// the system lacks gives errors.ErrUnsupported.
type service interface {
	store
	// create writes unless the key has a value.
	create(ctx context.Context, key string, value []byte) error
	// update reads a value, gives it to incremented, and writes the result unless somebody else has written meanwhile.
	// hot says that all callers want this key.
	update(ctx context.Context, key string, hot bool) error
	touch(ctx context.Context, key string) error
	locker(name string) (func(context.Context) error, error)

	// count adds 1 and learns the sum. countOnce adds 1 unless that request has done so before.
	count(ctx context.Context, key string) error
	countOnce(ctx context.Context, key, request string) error

	add(ctx context.Context, set string, elements ...string) error
	remove(ctx context.Context, set, element string) error
	contains(ctx context.Context, set, element string) (bool, error)

	putMany(ctx context.Context, keys []string, value []byte) error
	putGroup(ctx context.Context, group string, names []string, value []byte) error
	// These three fetch values, and tell how many they have found. scan fetches at least the plain keys.
	getMany(ctx context.Context, keys []string) (int, error)
	list(ctx context.Context, group string) (int, error)
	scan(ctx context.Context) (int, error)

	// watch calls begun once no write can escape it, and seen for each value that is written. It ends with ctx.
	watch(ctx context.Context, key string, begun func(), seen func(value []byte)) error
}

// pollingLocker makes a lock of two conditional writes, for a system that has none. take gives errConditionFailed
// while another caller holds the lock.
func pollingLocker(take, release func(ctx context.Context, holder string) error) func(context.Context) error {
	holder := randomID()
	return func(ctx context.Context) error {
		err := take(ctx, holder)
		for err == errConditionFailed && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
			err = take(ctx, holder)
		}
		if err != nil {
			return err
		}
		return release(ctx, holder)
	}
}

// measureBurst measures a cell from the first call to the end of the last, since some calls take a good part of
// its time. The callers are made and warmed up before the first round, and stay for the others.
func (c *cluster) measureBurst(_ context.Context, o options, w workload) (outcome, error) {
	o.callers = cmp.Or(callWorkloadNamed(w.name).callers, o.callers)
	order := func(do string, d time.Duration) ([]answer, error) {
		return c.runOnAll(c.distributeCallers(o, command{Do: do, Mix: mix{Call: w.name}, Time: d}, w.name))
	}
	if c.activeWorkload != w.name {
		filler := &cluster{nodes: c.nodes[:1]}
		if c.system.dial != nil {
			filler = c.survivingCallers()
		}
		if _, err := filler.runOnAll(func(int) command { return command{Do: "prepare", Mix: mix{Call: w.name}} }); err != nil {
			return outcome{}, fmt.Errorf("filling: %w", err)
		}
		if _, err := order("begin", o.warm); err != nil {
			return outcome{}, err
		}
		c.activeWorkload = w.name
	}
	before, errBefore := runCommand(c.nodes, "count")
	answers, errBurst := order("burst", o.time)
	after, errAfter := runCommand(c.nodes, "count")
	if err := cmp.Or(errBefore, errBurst, errAfter); err != nil {
		return outcome{}, err
	}
	var took time.Duration
	for i := range answers {
		answers[i].Before = before[i].After
		answers[i].After = after[i].After
		took = max(took, answers[i].Took)
	}
	r := summarize(took, answers)
	if r.Ops == 0 {
		return r, r.noSuccessError()
	}
	return r, nil
}

// A callerGroup is the callers that one process has for a workload.
type callerGroup struct {
	calls    []func(context.Context) error
	maxCalls int    // see callWorkload
	stop     func() // ends the callers' watches, and waits for them
}

// workloadFixture gives what the callers of the command's workload work on.
func (c *childProcess) workloadFixture() (callWorkload, fixture, error) {
	s, ok := c.store.(service)
	if !ok {
		return callWorkload{}, fixture{}, errors.New("this system cannot run the suites calls and redis")
	}
	w := callWorkloadNamed(c.Mix.Call)
	return w, w.data.newFixture(s, len(c.keys), c.valueBytes), nil
}

// prepareDataset stores the data of a workload, unless an earlier one has had the same.
func (c *childProcess) prepareDataset(ctx context.Context) error {
	w, s, err := c.workloadFixture()
	if err != nil || slices.Contains(c.prepared, w.data.prefix) {
		return err
	}
	c.prepared = append(c.prepared, w.data.prefix)
	return w.data.fill(ctx, s)
}

// startCallers replaces the crew by one for the command's workload, and warms that up.
func (c *childProcess) startCallers(ctx context.Context) error {
	if c.callerGroup.stop != nil {
		c.callerGroup.stop()
	}
	c.callerGroup = callerGroup{}
	if c.Callers == 0 {
		return nil
	}
	w, s, err := c.workloadFixture()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	end := func() {
		cancel()
		s.watchers.Wait()
	}
	c.callerGroup = callerGroup{make([]func(context.Context) error, c.Callers), w.maxCalls, end}
	err = runConcurrently(c.Callers, func(i int) (err error) {
		c.callerGroup.calls[i], err = w.caller(ctx, s)
		return err
	})
	if err == nil {
		c.callerGroup.runBurst(c.Time, c.deadline)
	}
	return err
}

// runBurst has each caller make one call after the other, and at least one, until the time is over.
func (c callerGroup) runBurst(d, deadline time.Duration) (sum tally, took time.Duration) {
	tallies := make([]tally, len(c.calls))
	start := time.Now()
	_ = runConcurrently(len(c.calls), func(i int) error {
		for calls, began := 1, time.Since(start); ; calls++ {
			err := callWithTimeout(context.Background(), deadline, c.calls[i])
			ended := time.Since(start)
			if err != nil {
				tallies[i].addError(err)
			} else {
				tallies[i].Add(ended - began)
			}
			if ended >= d || calls == c.maxCalls {
				return nil
			}
			began = ended
		}
	})
	took = time.Since(start)
	for i := range tallies {
		sum.merge(&tallies[i])
	}
	return sum, took
}
