//go:build system || invariants

package everyday

import (
	"context"
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
)

// Each family draws a pattern. The pattern's budget limits nothing: it estimates the latency, for drawing timeouts.
var families = []func(*drawer) pattern{drawUpdates, drawLocks, drawScans, drawRefills, drawMixture}

// drawLoad draws about the given number of requests for a resource that each of them occupies for serviceTime.
// The load ranges from light to overload. It comes from independent callers or from a pool of workers.
func drawLoad(d *drawer, serviceTime time.Duration, requests int) (load, budget) {
	if d.random.IntN(2) == 0 {
		workers := d.number("workers", 4, 32)
		wait := time.Duration(workers) * serviceTime
		l := load{callers: workers, every: wait / 4, rounds: 1, repeats: requests / workers}
		return l, budget{median: wait, p99: scaled(wait, 1.1)}
	}
	burst := d.number("burst", 1, 20)
	wait := time.Duration(burst) * serviceTime
	every := scaled(wait, 1/d.factor("utilization", 0.4, 4))
	l := load{callers: burst, every: every, within: every / 2, rounds: requests / burst}
	return l, budget{median: wait, p99: 2*wait + tailTime}
}

// drawUpdates changes a few keys with functions that are slow, and of which some or all fail.
func drawUpdates(d *drawer) pattern {
	keys := choose(d, "keys", 1, 1, 3)
	runTime := d.duration("run-time", 10*ms, time.Second)
	failing := choose(d, "failing", 0, 0.2, 0.8, 1, 1)
	serve := func(r *request) error {
		fails := r.random.Float64() < failing
		value := r.value(100)
		_, err := r.db.Update(r.ctx, "rates/"+r.pick(keys), func(kvstore.Item) ([]byte, error) {
			time.Sleep(runTime)
			if fails {
				return nil, errOrigin
			}
			return value, nil
		})
		return ignore(errOrigin, err)
	}
	p := pattern{name: "updates", setUp: onlyServe(serve)}
	p.load, p.budget = drawLoad(d, runTime+ballotTime, 100)
	return p
}

// drawLocks takes turns at one lock, which some holders keep ten times as long.
func drawLocks(d *drawer) pattern {
	hold := d.duration("hold", 10*ms, 300*ms)
	slow := choose(d, "slow-holders", 0, 0, 0.02)
	ttl := d.duration("ttl", 5*time.Second, time.Minute)
	serve := func(r *request) error {
		work := hold
		if r.random.Float64() < slow {
			work *= 10
		}
		held, err := lock.Acquire(r.ctx, r.db, ledgerLock, ttl)
		if err != nil {
			return err
		}
		time.Sleep(work)
		return held.Release(context.WithoutCancel(r.ctx))
	}
	p := pattern{name: "locks", setUp: onlyServe(serve)}
	p.load, p.budget = drawLoad(d, hold+writeTime, 120)
	return p
}

// drawScans lists a prefix or a group that nobody writes to.
func drawScans(d *drawer) pattern {
	keys := d.number("keys", 200, 3000)
	valueBytes := d.number("value-bytes", 20, 1000)
	key := prefixed("items/")
	options := []kvstore.ScanOption{kvstore.Prefix("items/")}
	switch choose(d, "scan", "prefix", "prefix", "keys-only", "group") {
	case "keys-only":
		options = append(options, kvstore.KeysOnly)
	case "group":
		key = kvstore.Group("items").Key
		options = []kvstore.ScanOption{kvstore.Group("items")}
	}
	serve := func(r *request) error {
		found := 0
		for _, err := range r.db.Scan(r.ctx, options...) {
			if err != nil {
				return err
			}
			found++
		}
		if found != keys {
			return fmt.Errorf("a scan found %d of %d keys", found, keys)
		}
		return nil
	}
	return pattern{
		name:        "scans",
		spansOwners: true,
		load:        load{callers: 1, every: 2 * time.Second, rounds: 15},
		budget:      budget{median: time.Second, p99: 5 * time.Second},
		setUp: func(w *world) workload {
			w.fill(key, keys, valueBytes)
			return workload{serve: serve}
		},
	}
}

// drawRefills reads cached values in bursts, and stores those that have expired. A value expires well before the next
// burst. Otherwise a release with slower writes would look better, since its values would expire later.
func drawRefills(d *drawer) pattern {
	keys := choose(d, "keys", 1, 1, 4)
	ttl := d.duration("ttl", 50*ms, 500*ms)
	burst := d.number("burst", 4, 40)
	return pattern{
		name: "refills",
		load: load{
			callers: burst,
			every:   d.duration("every", ttl+100*ms, 3*ttl+100*ms),
			within:  d.duration("within", 5*ms, 50*ms),
			rounds:  1200 / burst,
		},
		budget: budget{median: readTime + writeTime, p99: 2 * tailTime},
		setUp: onlyServe(func(r *request) error {
			return getOrPut(r, "pages/"+r.pick(keys), ttl)
		}),
	}
}

// drawMixture has concurrent callers make a few kinds of the calls of the sequences, on shared keys.
func drawMixture(d *drawer) pattern {
	keys := d.number("keys", 2, 200)
	theme := themes[d.random.IntN(len(themes))]
	var mix []call
	for range 3 {
		mix = append(mix, choose(d, "call", theme...))
	}
	return pattern{
		name:   "mixture",
		load:   perSecond(d.number("rate", 10, 100), 5),
		budget: budget{median: 2 * ballotTime, p99: 2 * tailTime},
		setUp: onlyServe(func(r *request) error {
			s := &step{ctx: r.ctx, db: r.db, random: r.random, start: time.Now(), defaultLevel: true}
			s.place(r.pick(keys), true)
			_, err := mix[r.random.IntN(len(mix))].run(s)
			if _, ok := answerOfError(err); ok {
				return nil
			}
			return err
		}),
	}
}

// drawCreations creates new keys with a condition, at the start of each partition of cutOffNodesInTurn.
func drawCreations(d *drawer) pattern {
	return pattern{
		name: "creations",
		load: load{callers: d.number("burst", 100, 200), every: cutOffEvery, within: cutOffTime, rounds: cutOffCount},
		setUp: onlyServe(func(r *request) error {
			_, err := r.db.Put(r.ctx, "orders/"+r.id, r.value(100), kvstore.IfAbsent)
			return err
		}),
	}
}

// drawOverwrites slowly rewrites the documents of a small store, for long enough that its log reaches its full size.
func drawOverwrites(d *drawer) pattern {
	const documentBytes = 20_000
	documents := d.number("documents", 600, 700)
	key := prefixed("documents/")
	serve := func(r *request) error {
		_, err := r.db.Put(r.ctx, key(r.pick(documents)), r.value(documentBytes))
		return err
	}
	return pattern{
		name:        "overwrites",
		load:        perSecond(2, documents/2),
		memoryBytes: 1 << 30, // The largest segment of the log grows with the memory.
		setUp: func(w *world) workload {
			w.fill(key, documents, documentBytes)
			time.Sleep(2 * time.Minute) // The log must have shrunk after the fill.
			return workload{serve: serve}
		},
	}
}

func onlyServe(serve func(*request) error) func(*world) workload {
	return func(*world) workload { return workload{serve: serve} }
}
