//go:build system || invariants

package simulation

import (
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	simtest "example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var nodeLogs = flag.Bool("logs", false, "print the logs of the nodes of TestSimMachines")

// TestSimMachines runs default options on machines that are full or slow, but not broken. Calls must be served as
// far as the machines allow, every job must end, and service must return after an overload.
//
//	tools/replayable.sh ./internal/test/simulation -run TestSimMachines -v -kvtest.seeds 500
func TestSimMachines(t *testing.T) {
	effort.SkipInQuickRun(t)
	done := map[string]int{}
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		d := &day{dice: dice{rand.New(rand.NewPCG(seed, 0))}, done: done}
		d.plan = drawPlan(d.dice)
		t.Log(d.plan)
		defer invariants.StartRecordingFacts()()
		simtest.Run(t, seed, d.options(), func(c *kvtest.Cluster) {
			d.Cluster = c
			d.play()
		})
		done["seeds"]++
	})
	t.Log(done)
	if done["seeds"] < 200 {
		return
	}
	for _, j := range jobs {
		require.Positive(t, done[j.name], "no job %q has ended", j.name)
	}
	for _, state := range []string{refusedPuts, roomByDeletes, overloaded} {
		require.Positive(t, done[state], "no seed has had %s", state)
	}
}

// The states that many seeds must reach, or the judges have had nothing to judge.
const refusedPuts, roomByDeletes, overloaded = "refused puts", "room by deletes", "an overload"

// A plan is what a seed draws before its cluster starts.
type plan struct {
	nodes  int
	memory int64 // of each node, as its container would set it
	// The callers use the small values. The large ones only lie there, for the jobs to carry.
	smallValues, largeValues, largeBytes int

	// hardware has the lasting limits of each machine. The last one is for a node that joins.
	hardware []limits
	// bucketRate is the bandwidth to the archive's bucket, in bytes a second.
	bucketRate int64
	// deletes says that full volumes get room by deletes. Otherwise they grow.
	deletes bool

	job    job
	victim int   // the node that the job is about
	rush   *rush // or nil
}

const smallBytes = 3000

func drawPlan(d dice) plan {
	p := plan{
		nodes:       oneOf(d, 1, 1, 3, 3, 3, 3, 3, 5),
		memory:      oneOf[int64](d, 4, 8, 8) << 20,
		smallValues: oneOf(d, 30, 100),
		largeBytes:  oneOf(d, 20_000, 200_000, 1_000_000),
		bucketRate:  oneOf[int64](d, 1, 1, 2, 10) * megabit,
		deletes:     d.oneIn(2),
	}
	p.largeValues = oneOf(d, 0, 1, 1, 2) * 1_000_000 / p.largeBytes
	p.hardware = drawLimits(d, p.nodes+1, someOf(d, someOf(d, shortages)))
	p.job = oneOf(d, slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return p.nodes < j.nodes })...)
	p.victim = d.IntN(p.nodes)
	if d.oneIn(5) {
		p.rush = drawRush(d, p.nodes+1)
		p.smallValues, p.largeValues = rushValues, 0
	}
	return p
}

func (p plan) String() string {
	return fmt.Sprintf("%d nodes of %d MiB, %d small values and %d of %d bytes; job %q, victim n%d, bucket at %d Mbit/s; machines %v; deletes %v; rush %v",
		p.nodes, p.memory>>20, p.smallValues, p.largeValues, p.largeBytes, p.job.name, p.victim, p.bucketRate/megabit, p.hardware, p.deletes, p.rush)
}

// A day is the run of one plan.
type day struct {
	*kvtest.Cluster
	plan
	dice dice // of the scenario's goroutine
	done map[string]int

	disks     []simtest.ThrottledDisk
	bandwidth []atomic.Int64 // of each machine's link
	bucket    simtest.ThrottledBucket
	restores  bool // nodes that start load the archive

	large  []string // the keys of the large values
	stored int64    // bytes of all values
}

func (d *day) options() *kvtest.Options {
	d.disks, d.bandwidth = make([]simtest.ThrottledDisk, len(d.hardware)), make([]atomic.Int64, len(d.hardware))
	d.bucket.Bucket = new(kvtest.Bucket)
	return &kvtest.Options{Nodes: d.nodes, Spares: 1, Link: d.link, Configure: func(i int, o *kvstore.Options) {
		d.disks[i].WrapFileSystem(o)
		if *nodeLogs {
			o.Logger = slog.New(slog.NewTextHandler(os.Stdout, nil)).With("at", i)
		}
		o.MemoryBytes, o.Expect, o.Seeds = d.memory, d.nodes, nil
		for founder := range d.nodes {
			o.Seeds = append(o.Seeds, fmt.Sprintf("n%d:1", founder))
		}
		if d.job.archives {
			o.Archive = &kvstore.Archive{Bucket: &d.bucket, Unencrypted: true}
		}
		if d.restores {
			o.Archive, o.RestoreFrom = nil, &kvstore.RestoreFrom{Bucket: &d.bucket}
		}
	}}
}

func (d *day) play() {
	defer d.limit(nil) // A seed that has failed need not close its nodes slowly.
	d.Settle()
	if d.job.prepare != nil {
		d.job.prepare(d)
	}
	d.storeValues()
	d.fillVolumes()
	d.endure()
	d.relieve()
	if d.rush != nil {
		d.playRush()
	}
	d.judgeConvergence()
	d.Check()
}

// endure runs the job on the limited machines, beside a light load. That load must be served once the job has ended,
// and the nodes have had time to adapt.
func (d *day) endure() {
	const adaptsIn, judgedFor = 30 * time.Second, 20 * time.Second
	if d.job.loses != nil {
		d.job.loses(d)
	}
	d.limit(d.hardware)
	light := d.beginDemand(demand{rate: 3, tries: 3, keys: 30, mix: everyRequest})
	defer light.stop()
	time.Sleep(d.dice.upTo(10 * time.Second))
	d.runJob()
	time.Sleep(adaptsIn)
	from := d.Now()
	time.Sleep(judgedFor)
	light.stop()
	d.judgeService(light, from, from+judgedFor)
	d.judgeScan()
}

// relieve ends all limits. The cluster must then become whole by itself.
func (d *day) relieve() {
	d.limit(nil)
	d.bucket.BytesPerSecond.Store(0)
	d.makeRoom()
	d.await("healing", "a whole cluster", 5*time.Minute, func() bool { return d.caughtUp() && d.healthy() })
}

// judgeConvergence wants the replicas equal although nobody reads them. It looks seldom, since each look reads all data.
func (d *day) judgeConvergence() {
	for pause := time.Second; ; pause *= 2 {
		time.Sleep(pause)
		differences := simtest.ConvergenceViolations(d.Cluster, clustercheck.Exchanged)
		if len(differences) == 0 {
			return
		}
		if pause > 2*time.Minute {
			d.broken("healing", "the replicas stay different: %v", differences[0])
		}
	}
}

// await breaks a promise unless a condition is met in time.
func (d *day) await(promise, what string, within time.Duration, met func() bool) {
	simtest.WaitUntil(d.Cluster, within, fmt.Sprintf("%s: BROKEN %s", what, promise), met)
}

// broken ends the seed, and tells how the nodes are.
func (d *day) broken(promise, format string, a ...any) {
	for _, n := range d.Running() {
		d.T.Log(simtest.Status(d.Cluster, n.Index), n.DB().Metrics())
	}
	d.T.Fatalf("BROKEN %s at %v: %s", promise, d.Now(), fmt.Sprintf(format, a...))
}
