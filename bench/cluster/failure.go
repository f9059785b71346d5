package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	// probes is the number of keys that each load-generating process writes repeatedly to measure unavailability.
	probes = 32
	// probePause is the delay between two puts of a probe key.
	probePause = 20 * time.Millisecond
	// errorPause is the delay after a failed put.
	errorPause = 5 * time.Millisecond
	// recoveryTimeout is how long a key may remain unwritable after the measurement has ended.
	recoveryTimeout = 30 * time.Second
)

// outageStats summarizes what callers observed during a node failure.
type outageStats struct {
	// Before and After count the puts acknowledged in the measured time before and after the fault.
	Before, After int
	// Failed is the number of failed puts.
	Failed int
	// Longest is the longest time from the first attempt to put a key until the put was acknowledged or abandoned.
	Longest     time.Duration
	Acked, Lost int
}

func (d *outageStats) merge(o outageStats) {
	*d = outageStats{d.Before + o.Before, d.After + o.After, d.Failed + o.Failed,
		max(d.Longest, o.Longest), d.Acked + o.Acked, d.Lost + o.Lost}
}

// measureFailure kills or freezes the first node (the leader, if there is one) while callers in other processes
// keep writing.
func (c *cluster) measureFailure(ctx context.Context, o options, w workload) (outcome, error) {
	victim := c.nodes[0]
	callers := c.survivingCallers()
	fault := time.Now().Add(startDelay + o.warm)
	before := o.warm * 2 / 3
	n := len(callers.nodes)
	if err := callers.send(func(i int) command {
		return command{
			Do:      "endure",
			Profile: o.profilePath(callers.nodes[i], w.name),
			Mix:     w.mix,
			Share:   keyShare{i, n},
			Callers: evenShare(o.callers, i, n),
			From:    fault.Add(-before),
			Fault:   fault,
			Until:   fault.Add(o.time),
		}
	}); err != nil {
		return outcome{}, err
	}
	if err := sleepUntil(ctx, fault); err != nil {
		return outcome{}, err
	}
	if err := w.fault(victim.cmd); err != nil {
		return outcome{}, err
	}
	answers, err := callers.collectAnswers()
	if err != nil {
		return outcome{}, err
	}
	// Kill the victim before verifying, because NATS reads would keep waiting for a frozen node.
	victim.kill()
	verified, err := runCommand(callers.nodes, "verify")
	if err != nil {
		return outcome{}, err
	}
	var sum outageStats
	for _, a := range append(answers, verified...) {
		sum.merge(a.Ordeal)
	}
	if sum.Before == 0 {
		return outcome{}, errors.New("no call succeeded before the fault; give a longer -warm")
	}
	r := outcome{OpsPerSecond: float64(sum.Before) / before.Seconds()}
	r.addFigure("longest unwritable, ms", sum.Longest.Seconds()*1e3)
	r.addFigure("rate that goes on, %", 100*float64(sum.After)/o.time.Seconds()/r.OpsPerSecond)
	// The answers contain no call counts, so the per-operation figures of the summary are totals.
	used := summarize(o.time, answers)
	r.addFigure("CPU us/put then, where the callers are", used.CPU/float64(max(sum.After, 1)))
	r.addFigure("puts failed", float64(sum.Failed))
	r.addFigure("acknowledged", float64(sum.Acked))
	r.addFigure("lost", float64(sum.Lost))
	return r, nil
}

// runThroughFailure runs the callers and probes while another node fails. It returns their statistics and each
// caller's acknowledged keys.
func (l load) runThroughFailure() (sum outageStats, acked [][]int, err error) {
	stats := make([]outageStats, l.Callers+probes)
	acked = make([][]int, l.Callers)
	err = runConcurrently(len(stats), func(i int) error {
		l := l
		keys := l.Share.split(i, len(stats))
		if l.Mix.Call == callSwap {
			l.store = &conditionalPuts{store: l.store}
		}
		if i >= l.Callers {
			return l.probeKey(&stats[i], keys.Part)
		}
		acked[i] = l.insertKeys(&stats[i], keys)
		return nil
	})
	for _, o := range stats {
		sum.merge(o)
	}
	return sum, acked, err
}

// attemptPut puts key i once and reports whether the put was acknowledged. since is the time of the first attempt.
func (l load) attemptPut(o *outageStats, i int, since time.Time) bool {
	err := callWithTimeout(context.Background(), l.deadline, func(ctx context.Context) error {
		return l.store.put(ctx, l.key(i), l.value(nil, i), quorum)
	})
	if now := time.Now(); now.After(l.Fault) {
		o.Longest = max(o.Longest, now.Sub(since))
	}
	if err != nil {
		o.Failed++
		time.Sleep(errorPause)
	}
	return err == nil
}

// insertKeys puts new keys until l.Until and returns the acknowledged keys. Each key is written only once, so that
// no later put can hide a lost write.
func (l load) insertKeys(o *outageStats, keys keyShare) (acked []int) {
	for i, now := keys.Part, time.Now(); now.Before(l.Until); i += keys.Parts {
		ok := l.attemptPut(o, i, now)
		now = time.Now()
		if !ok {
			continue
		}
		acked = append(acked, i)
		switch {
		case now.Before(l.From):
		case now.Before(l.Fault):
			o.Before++
		case now.Before(l.Until):
			o.After++
		}
	}
	o.Acked = len(acked)
	return acked
}

// probeKey puts key i repeatedly until l.Until. If the key is unwritable at that time, probeKey continues until a
// put succeeds or recoveryTimeout has passed.
func (l load) probeKey(o *outageStats, i int) error {
	for ; time.Now().Before(l.Until); time.Sleep(probePause) {
		for since := time.Now(); !l.attemptPut(o, i, since); {
			if time.Since(l.Until) > recoveryTimeout {
				return fmt.Errorf("a key is still unwritable %v after the fault", time.Since(l.Fault).Round(time.Second))
			}
		}
	}
	return nil
}

// countLostKeys counts the acknowledged keys that are missing or have a wrong value. Lagging replicas get one
// second to catch up.
func (l load) countLostKeys(ctx context.Context, acked [][]int) (outageStats, error) {
	var lost atomic.Int64
	began := time.Now()
	err := runConcurrently(len(acked), func(caller int) error {
		for _, i := range acked[caller] {
			if err := retryUntilSuccess(ctx, l.deadline, func(ctx context.Context) error {
				err := l.getAndCheck(ctx, l.store, nil, i, quorum)
				if errors.Is(err, errWrongValue) || (err == errMissing && time.Since(began) > time.Second) {
					lost.Add(1)
					return nil
				}
				return err
			}); err != nil {
				return err
			}
		}
		return nil
	})
	return outageStats{Lost: int(lost.Load())}, err
}
