//go:build system || invariants

package everyday

import (
	"fmt"
	"time"

	"example.com/kvstore"
)

// writeSeconds is the length of the traffic of drawWrites. It is short, because each byte costs CPU time.
const writeSeconds = 6

// slowdowns are the disturbances of drawWriteScenario. Their number is odd, so that each meets both puts and batches.
var slowdowns = []disturbance{
	disksSlowDown, replicaSlowsDown, disksSlowDown, replicaSlowsDown, disksSlowDown, undisturbed, disksSlowDown,
}

// drawWriteScenario tests flow control, which must not refuse or delay writes that the disks can take. Consecutive turns
// go through the combinations of calls and slowdowns, so that few seeds cover them all.
func (w *world) drawWriteScenario(d *drawer, turn uint64) {
	bytesPerSecond := d.number("write-rate", 600_000, 2_500_000)
	w.pattern = w.drawWrites(d, bytesPerSecond, turn%2 == 1)
	w.useClient = choose(d, "client", false, false, false, false, true)
	w.drawVolumes(d, bytesPerSecond)
	w.drawSlowdown(d, slowdowns[turn%uint64(len(slowdowns))])
	w.drawWriteTimeouts(d)
}

// drawWrites stores about bytesPerSecond under new keys, steadily or in bursts.
func (w *world) drawWrites(d *drawer, bytesPerSecond int, useBatches bool) pattern {
	p := pattern{name: "puts"}
	puts := 1
	if useBatches {
		p.name = "batches"
		p.load = perSecond(d.number("rate", 15, 50), writeSeconds)
		puts = d.number("puts", 4, 16)
	} else {
		p.load = perSecond(d.number("rate", 80, 200), writeSeconds)
	}
	if d.random.IntN(4) == 0 {
		p.load.within = d.duration("burst-within", 5*ms, 200*ms)
	}
	// Little memory makes the buffer of the log small, so that a cheap load can fill it.
	p.memoryBytes = int64(choose(d, "memory-mib", 16, 32, 64, 256)) << 20
	// Each coordinator limits only its own writes, so it matters whether they all come from one instance.
	isSpread := choose(d, "spread", false, false, false, true)
	valueBytes := bytesPerSecond / (p.load.callers * puts)
	p.setUp = onlyServe(func(r *request) error {
		db := w.db()
		if isSpread {
			db = r.db
		}
		if !useBatches {
			_, err := db.Put(r.ctx, "events/"+r.id, r.value(valueBytes))
			return err
		}
		var batch kvstore.Batch
		for i := range puts {
			batch.Put(fmt.Sprint("events/", r.id, "/", i), r.value(valueBytes))
		}
		return db.Apply(r.ctx, &batch)
	})
	return p
}

// drawVolumes gives some scenarios uneven syncs, and some a limited throughput.
func (w *world) drawVolumes(d *drawer, bytesPerSecond int) {
	if d.random.IntN(4) == 0 {
		w.maxSync = d.duration("max-sync", 30*ms, 200*ms)
	}
	if d.random.IntN(4) == 0 {
		// A volume also stores the flushes and compactions, so the lowest factors overload it.
		w.volumeBytesPerSecond = int64(d.factor("volume-factor", 1, 20) * float64(bytesPerSecond))
	}
}

// drawSlowdown draws a longer delay for one replica than for all, since a quorum does not need that replica.
func (w *world) drawSlowdown(d *drawer, slowdown disturbance) {
	w.disturbance = record(d, "disturbance", slowdown)
	switch slowdown {
	case undisturbed:
		return
	case disksSlowDown:
		w.syncDelay = d.duration("sync-delay", 70*ms, 300*ms)
	case replicaSlowsDown:
		w.syncDelay = d.duration("sync-delay", 500*ms, 2*time.Second)
	}
	w.disturbAfter = d.duration("after", 500*ms, 2*time.Second)
}

// drawWriteTimeouts gives a few hasty callers too little time. Their failures must not spread to the other callers.
func (w *world) drawWriteTimeouts(d *drawer) {
	// A write may wait for another sync before its own.
	slowest := max(2*(w.maxSync+w.syncDelay), hiccup) + writeTime
	factors := []float64{1.4, 1.4, 1.4, 4, 20}
	w.timeout = record(d, "timeout", scaled(slowest, factors[d.random.IntN(len(factors))]))
	w.hastyTimeout = d.duration("hasty-timeout", scaled(slowest, 0.7), scaled(slowest, 0.9))
	w.hastyEvery = d.number("hasty-every", 10, 50)
}
