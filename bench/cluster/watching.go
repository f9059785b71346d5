package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file measures watches: how soon a put is told at another node, what they cost the puts of
// other keys, and what they cost while idle.

const (
	hotKey   = "hot"
	hotEvery = 5 * time.Millisecond
)

// A watcher is a node that can follow keys.
type watcher interface {
	// watch calls began when it is sure to be told of later puts, and then stored with each value,
	// until ctx ends.
	watch(ctx context.Context, key string, began func(), stored func([]byte)) error
}

// watches are those that run in a node's process. They begin and end one after the other.
type watches struct {
	ends   []func()
	delays tally // of the hot key's watch
}

// beginWatches follows the hot key, and so many others that there are Callers, each with a goroutine.
func (c *child) beginWatches() error {
	w, from := &watches{}, c.From
	c.watches = w
	for i := range c.Callers {
		key := hotKey
		if i > 0 {
			key = fmt.Sprint("watched.", i)
		}
		ctx, cancel := context.WithCancel(context.Background())
		steps := make(chan error, 2) // its beginning and its end
		go func() {
			steps <- c.node.(watcher).watch(ctx, key, sync.OnceFunc(func() { steps <- nil }), func(value []byte) {
				if start := time.Unix(0, int64(binary.BigEndian.Uint64(value))); start.After(from) {
					w.delays.Add(time.Since(start))
				}
			})
		}()
		w.ends = append(w.ends, func() {
			cancel()
			<-steps
		})
		if err := <-steps; err != nil {
			return err
		}
	}
	return nil
}

func (c *child) endWatches() tally {
	w := c.watches
	c.watches = nil
	for _, end := range w.ends {
		end()
	}
	return w.delays
}

// putHot puts values that begin with the time of their put's start. All processes have one clock.
func (c *child) putHot(ctx context.Context) (err error) {
	value := c.value(nil, 0)
	for tick := time.Tick(hotEvery); err == nil && time.Now().Before(c.Until); <-tick {
		binary.BigEndian.PutUint64(value, uint64(time.Now().UnixNano()))
		err = c.store.put(ctx, hotKey, value, quorum)
	}
	return err
}

// rest notes the processor time between From and Until, and gives the bytes of heap and stacks.
func (c *child) rest(ctx context.Context, a *answer) error {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	err := c.observe(ctx, c.From, a)
	a.Peak = int64(m.HeapAlloc + m.StackInuse)
	return err
}

// A watching is one figure of one round of one system.
type watching struct {
	Round  int     `json:"round"`
	System string  `json:"system"`
	Figure string  `json:"figure"`
	Value  float64 `json:"value"`
}

// A watchTrial is the cluster of one system, whose second node watches.
type watchTrial struct {
	cluster
	o    options
	name string
}

// measureWatches keeps a cluster of each system that is compiled in. They take turns. A watch of NATS
// is a consumer of a stream, and not meant to come in thousands, so it has only its delay measured.
func measureWatches(ctx context.Context, o options) (results []watching, err error) {
	if o.watches < 10 || o.nodes < 2 || o.rounds < 1 || o.valueBytes < 16 {
		return nil, errors.New("-watch takes at least 10 watches, two nodes, a round, and values of 16 bytes")
	}
	dir, err := os.MkdirTemp(o.dir, "kvstore-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	var trials []*watchTrial
	for _, name := range []string{"kvstore", "etcd", "nats"} {
		if _, ok := systems[name]; !ok {
			continue
		}
		t := &watchTrial{o: o, name: name}
		defer t.kill()
		if err := t.start(ctx, o, name, syncedPuts, dir+"/"+name); err != nil {
			return nil, err
		}
		trials = append(trials, t)
	}
	for round := range o.rounds {
		for turn := range trials {
			t := trials[(round+turn)%len(trials)]
			note := func(figure string, value float64) {
				results = append(results, watching{round + 1, t.name, figure, value})
			}
			err := t.delay(note)
			if err == nil && t.name != "nats" {
				err = t.idle(note)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", t.name, err)
			}
		}
	}
	// These come last, since the replicas compare what was written for a good while after it.
	for round := range o.rounds {
		t := trials[0]
		err := t.puts(func(figure string, value float64) {
			results = append(results, watching{round + 1, t.name, figure, value})
		})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t.name, err)
		}
	}
	return results, nil
}

// with has so many watches run during a measurement, which gets a command with its times. It gives
// the delays of the hot key.
func (t *watchTrial) with(watches int, measure func(command) error) (delays tally, err error) {
	watching := cluster{nodes: t.nodes[1:2]}
	_, err = watching.all(func(int) command { return command{Do: "watch", Callers: watches, From: time.Now().Add(t.o.warm)} })
	if err == nil {
		from := time.Now().Add(t.o.warm)
		err = measure(command{From: from, Until: from.Add(t.o.time)})
	}
	if err != nil {
		return delays, err
	}
	answers, err := tell(watching.nodes, "unwatch")
	if err != nil {
		return delays, err
	}
	return answers[0].Tally, nil
}

// delay puts at the first node, which is the leader if there is one.
func (t *watchTrial) delay(note func(string, float64)) error {
	delays, err := t.with(1, func(cmd command) error {
		cmd.Do = "hot"
		_, err := (&cluster{nodes: t.nodes[:1]}).all(func(int) command { return cmd })
		return err
	})
	if err == nil && delays.Count() == 0 {
		err = errors.New("no put was told")
	}
	note("from a put's start to its event, p50, us", delays.Micros(0.5))
	note("from a put's start to its event, p99, us", delays.Micros(0.99))
	return err
}

// idle sums up all nodes.
func (t *watchTrial) idle(note func(string, float64)) error {
	var bytes [2]int64
	for i, watches := range []int{0, t.o.watches} {
		_, err := t.with(watches, func(cmd command) error {
			cmd.Do = "rest"
			answers, err := t.all(func(int) command { return cmd })
			var cpu time.Duration
			for _, a := range answers {
				bytes[i], cpu = bytes[i]+a.Peak, cpu+a.After.CPU-a.Before.CPU
			}
			note(fmt.Sprintf("idle CPU with %d watches, ms/s", watches), 1e3*cpu.Seconds()/t.o.time.Seconds())
			return err
		})
		if err != nil {
			return err
		}
	}
	note(fmt.Sprintf("memory of each of %d watches, bytes", t.o.watches), float64(bytes[1]-bytes[0])/float64(t.o.watches))
	return nil
}

// puts writes other keys at all nodes, with and without a tenth of the watches. The two take turns
// several times, so that flushes and the moods of the machine fall on both.
func (t *watchTrial) puts(note func(string, float64)) error {
	var cpu, calls [2]float64
	watches := [2]int{0, t.o.watches / 10}
	for _, side := range []int{0, 1, 1, 0, 1, 0, 0, 1} {
		_, err := t.with(watches[side], func(cmd command) error {
			cmd.Do, cmd.Mix, cmd.Until = "run", syncedPuts.mix, cmd.From.Add(t.o.time/2)
			answers, err := t.all(t.spread(t.o, cmd, fmt.Sprint("watches-", watches[side])))
			for i, a := range answers {
				cpu[side] += float64(a.After.CPU - a.Before.CPU)
				calls[side] += float64(answers[i].Tally.Count())
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	without, with := cpu[0]/max(calls[0], 1), cpu[1]/max(calls[1], 1)
	note("CPU of a put beside 0 watches, ns", without)
	note(fmt.Sprintf("CPU of a put beside %d watches, ns", watches[1]), with)
	note(fmt.Sprintf("puts by CPU with %d watches, against none", watches[1]), without/max(with, 1))
	return nil
}

func tabulateWatches(o options, results []watching) string {
	t := meter.NewTable("figure", "system", "median")
	for _, rounds := range meter.GroupBy(results, func(r watching) string { return r.Figure + r.System }) {
		var values []float64
		for _, r := range rounds {
			values = append(values, r.Value)
		}
		t.Add(rounds[0].Figure, rounds[0].System, meter.Ranged(values))
	}
	return fmt.Sprintf("%d nodes, N=3, synced puts, values %d B, %d rounds of %v. Costs are those of all nodes together.\n\n%v", o.nodes, o.valueBytes, o.rounds, o.time, t)
}
