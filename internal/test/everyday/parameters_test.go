//go:build system || invariants

package everyday

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"example.com/kvstore"
)

// parameters are the circumstances of a run that do not depend on its pattern.
type parameters struct {
	// trafficSeed decides the requests. The cluster's seed decides only the timing of networks and disks.
	trafficSeed uint64
	sizeFactor  float64
	ttlFactor   float64
	read, write kvstore.Consistency

	timeout      time.Duration
	hastyTimeout time.Duration
	hastyEvery   int // one in so many callers has hastyTimeout; zero means none

	maxSync              time.Duration
	volumeBytesPerSecond int64 // zero means no limit

	disturbance        disturbance
	disturbAfter       time.Duration
	joiners            int
	moveBytesPerSecond int64
	syncDelay          time.Duration // is added to each sync of a disk that has slowed down

	// expectFailures makes a failed request a figure instead of a failure of the test.
	expectFailures bool
}

// A disturbance is what happens to the cluster during the traffic.
type disturbance string

const (
	undisturbed      disturbance = "none"
	nodesJoin        disturbance = "join"
	nodeStops        disturbance = "stop"
	nodeCrashes      disturbance = "crash"
	rollingDeploy    disturbance = "deploy"
	nodesAreCutOff   disturbance = "partition"
	disksSlowDown    disturbance = "slow-disks"
	replicaSlowsDown disturbance = "slow-replica"
)

// usualParameters returns the parameters for which the budgets hold.
func usualParameters(seed uint64) parameters {
	return parameters{trafficSeed: seed, sizeFactor: 1, ttlFactor: 1, timeout: requestTimeout, maxSync: maxSync}
}

// ttl scales the usual TTL of a pattern.
func (p *parameters) ttl(usual time.Duration) time.Duration { return scaled(usual, p.ttlFactor) }

func scaled(d time.Duration, factor float64) time.Duration {
	return time.Duration(float64(d) * factor).Round(ms)
}

// A drawer draws parameters, and records them for the description of the scenario.
type drawer struct {
	random *rand.Rand
	drawn  []string
}

func (d *drawer) String() string { return strings.Join(d.drawn, " ") }

func record[T any](d *drawer, name string, value T) T {
	d.drawn = append(d.drawn, fmt.Sprint(name, "=", value))
	return value
}

func choose[T any](d *drawer, name string, choices ...T) T {
	return record(d, name, choices[d.random.IntN(len(choices))])
}

// logUniform gives each order of magnitude between low and high the same chance.
func (d *drawer) logUniform(low, high float64) float64 {
	return low * math.Pow(high/low, d.random.Float64())
}

func (d *drawer) factor(name string, low, high float64) float64 {
	return record(d, name, math.Round(100*d.logUniform(low, high))/100)
}

func (d *drawer) number(name string, low, high int) int {
	return record(d, name, int(d.logUniform(float64(low), float64(high+1))))
}

func (d *drawer) duration(name string, low, high time.Duration) time.Duration {
	return record(d, name, time.Duration(d.logUniform(float64(low), float64(high))).Round(ms))
}

// drawWorld returns the scenario of a seed, and its description. Few seeds get the scenarios that last minutes.
func drawWorld(seed uint64) (w *world, description string) {
	d := &drawer{random: rand.New(rand.NewPCG(seed, 1))}
	w = &world{variant: variant{scale: 1, partitions: 64}, parameters: usualParameters(seed)}
	w.expectFailures = true
	switch {
	case seed%25 == 11:
		w.drawPartitions(d)
	case seed%50 == 23:
		w.pattern = drawOverwrites(d)
	case seed%6 == 4:
		w.drawWriteScenario(d, seed/6)
	default:
		w.drawUsualScenario(d, seed)
	}
	return w, w.pattern.name + " " + d.String()
}

// drawPartitions has clients write while they can reach all nodes, of which one cannot reach the others.
func (w *world) drawPartitions(d *drawer) {
	w.pattern = drawCreations(d)
	w.useClient = record(d, "client", true)
	w.timeout = d.duration("timeout", 700*ms, 2*time.Second)
	w.disturbance = record(d, "disturbance", nodesAreCutOff)
}

// drawUsualScenario lets consecutive seeds take turns through the families and the patterns, so that few seeds cover
// them all.
func (w *world) drawUsualScenario(d *drawer, seed uint64) {
	turn := seed / 3
	if seed%3 == 0 {
		w.pattern = patterns[turn%uint64(len(patterns))]
		w.scale = d.number("scale", 1, 3)
		w.ttlFactor = d.factor("ttl-factor", 0.2, 5)
	} else {
		w.pattern = families[(seed-turn)%uint64(len(families))](d)
	}
	w.useClient = choose(d, "client", false, true)
	w.sizeFactor = d.factor("size-factor", 0.2, 10)
	if d.random.IntN(4) == 0 {
		w.read = choose(d, "read", kvstore.One, kvstore.Quorum, kvstore.All)
		w.write = choose(d, "write", kvstore.One, kvstore.Quorum, kvstore.All)
	}
	w.drawTimeouts(d)
	w.drawDisturbance(d)
}

// drawTimeouts draws them around the time that a request is expected to take, where they matter most.
func (w *world) drawTimeouts(d *drawer) {
	if d.random.IntN(3) == 0 {
		return
	}
	expected := w.pattern.budget
	w.timeout = d.duration("timeout", expected.p99, 2*expected.p99)
	w.hastyTimeout = d.duration("hasty-timeout", expected.median*2/3, expected.p99)
	w.hastyEvery = d.number("hasty-every", 3, 12)
}

func (w *world) drawDisturbance(d *drawer) {
	likeliest := undisturbed
	if w.pattern.spansOwners {
		likeliest = nodesJoin
	}
	w.disturbance = choose(d, "disturbance", undisturbed, likeliest, likeliest, likeliest,
		nodesJoin, nodesJoin, nodesJoin, nodeStops, nodeCrashes, rollingDeploy)
	if w.disturbance == undisturbed {
		return
	}
	w.disturbAfter = d.duration("after", 50*ms, 2*time.Second)
	if w.disturbance == nodesJoin {
		w.joiners = choose(d, "joiners", 1, 2, 3)
		// A low rate makes the move last as it does in a large store.
		w.moveBytesPerSecond = int64(d.number("move-rate", 3000, 50_000))
	}
}

// disturb must run in the scenario's goroutine.
func (w *world) disturb() {
	time.Sleep(w.disturbAfter)
	switch w.disturbance {
	case nodesJoin:
		for i := owners + 1; i <= owners+w.joiners; i++ {
			w.cluster.Restart(i)
			w.opened = append(w.opened, w.cluster.Node(i).DB())
		}
	case nodeStops:
		w.drainFirstNode()
		w.cluster.Stop(0)
	case nodeCrashes:
		w.drainFirstNode()
		w.cluster.Crash(0)
	case rollingDeploy:
		w.deploy()
	case nodesAreCutOff:
		w.cutOffNodesInTurn()
	case disksSlowDown:
		for i := range owners {
			w.cluster.SlowDisk(i, w.syncDelay)
		}
	case replicaSlowsDown:
		w.cluster.SlowDisk(owners-1, w.syncDelay)
	}
}

// Calls fail mostly at the start of a partition, and their number varies widely. So a run has many short partitions.
const (
	cutOffCount = 9
	cutOffEvery = 10 * time.Second
	cutOffTime  = 4 * time.Second
)

func (w *world) cutOffNodesInTurn() {
	for i := range cutOffCount {
		w.cluster.Partition([]int{i % owners})
		time.Sleep(cutOffTime)
		w.cluster.Heal()
		time.Sleep(cutOffEvery - cutOffTime)
	}
}

// drainFirstNode stops the instance that embeds node 0, if there is one.
func (w *world) drainFirstNode() {
	if !w.useClient {
		w.stopOldestInstance()
	}
}
