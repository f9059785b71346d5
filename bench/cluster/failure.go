package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

const (
	probes          = 32                    // keys that each process with callers watches
	probePause      = 20 * time.Millisecond // between the puts of a probe
	errorPause      = 5 * time.Millisecond  // after a put that failed
	recoveryTimeout = 30 * time.Second      // from the end of the measured time until all keys must be writable
)

// An outageStats is what callers went through when a node failed.
type outageStats struct {
	Before, After int           // puts acknowledged between From and Fault, and from then to Until
	Failed        int           // puts
	Longest       time.Duration // from the first attempt at a key until a put of it was acknowledged
	Acked, Lost   int
}

func (d *outageStats) merge(o outageStats) {
	*d = outageStats{d.Before + o.Before, d.After + o.After, d.Failed + o.Failed, max(d.Longest, o.Longest), d.Acked + o.Acked, d.Lost + o.Lost}
}

// measureFailure kills or freezes the first node, which leads if any does, while callers elsewhere put.
func (c *cluster) measureFailure(ctx context.Context, o options, w workload) (outcome, error) {
	victim, callers := c.nodes[0], c.survivingCallers()
	fault := time.Now().Add(startDelay + o.warm)
	before := o.warm * 2 / 3
	n := len(callers.nodes)
	if err := callers.send(func(i int) command {
		return command{Do: "endure", Profile: o.profilePath(callers.nodes[i], w.name), Mix: w.mix, Share: keyShare{i, n}, Callers: evenShare(o.callers, i, n), From: fault.Add(-before), Fault: fault, Until: fault.Add(o.time)}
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
	victim.kill() // or reads of NATS would keep waiting for a frozen one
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
	used := summarize(o.time, answers) // it has counted no calls, so its figures are sums
	r.addFigure("CPU us/put then, where the callers are", used.CPU/float64(max(sum.After, 1)))
	r.addFigure("puts failed", float64(sum.Failed))
	r.addFigure("acknowledged", float64(sum.Acked))
	r.addFigure("lost", float64(sum.Lost))
	return r, nil
}

// runThroughFailure runs callers and probes through a failure, and gives the keys that each caller wrote.
func (l load) runThroughFailure() (sum outageStats, acked [][]int, err error) {
	stats := make([]outageStats, l.Callers+probes)
	acked = make([][]int, l.Callers)
	err = runConcurrently(len(stats), func(i int) error {
		l, keys := l, l.Share.split(i, len(stats))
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

// attemptPut puts a key that has been waiting since a time, and tells whether that was acknowledged.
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

// insertKeys puts each key once, so that no later put can hide a loss.
func (l load) insertKeys(o *outageStats, keys keyShare) (acked []int) {
	for i, now := keys.Part, time.Now(); now.Before(l.Until); i += keys.Parts {
		ok := l.attemptPut(o, i, now)
		now = time.Now()
		if !ok {
			continue
		}
		switch acked = append(acked, i); {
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

// probeKey puts one key again and again, beyond Until if it is unwritable then.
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

// countLostKeys counts the keys that are lost. A replica that is only behind has a second to catch up.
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
