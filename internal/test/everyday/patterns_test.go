//go:build system || invariants

package everyday

import "time"

// A pattern is a workload with its load and its budget.
type pattern struct {
	name   string
	setUp  func(*world) workload // stores the initial data
	load   load
	budget budget
	// memoryBytes replaces podMemoryBytes, so that little data exceeds the cache.
	memoryBytes int64
	// spansOwners is set if one request involves all nodes. Drawn scenarios then change the owners more often.
	spansOwners bool
	// deployAllowance replaces callDeployAllowance.
	deployAllowance time.Duration
}

// The budgets are built from the typical times of these steps, including the round trip of a client.
const (
	readTime   = 12 * ms // a round trip and a disk read
	writeTime  = 15 * ms // a round trip and a sync
	ballotTime = 22 * ms // a read and then a write

	// tailTime is the p99 of a pattern whose requests share syncs or are few. One slow disk operation
	// then delays more than one request in a hundred, and some of these meet a second one.
	tailTime = 2*hiccup + 50*ms
	// callDeployAllowance is added to the p99 during a deploy, when calls wait for both remaining owners.
	callDeployAllowance = time.Second
	// watchDeployAllowance is for watches, which list their keys again when they move to another node.
	// It is the time after which a watch counts as stale.
	watchDeployAllowance = 3 * time.Second
)

// A read takes 2 messages between nodes, a plain write 4, and a ballot 6 to 8. Three owners log each write, with
// about 100 bytes besides its key and value. Each budget leaves about half as much again for the luck of a seed.
var patterns = []pattern{
	{
		// A Touch is one ballot.
		name: "sessions", setUp: sessions, load: perSecond(15, 4),
		budget: budget{median: ballotTime, p99: tailTime, messages: 10, bytes: 750},
	},
	{
		// The owners report each write to three mirrors.
		name: "feature-flags", setUp: featureFlags, load: perSecond(4, 4), deployAllowance: watchDeployAllowance,
		budget: budget{median: writeTime + readTime, p99: tailTime, messages: 50, bytes: 750},
	},
	{
		// A change is one ballot, which rewrites the cart with its request ids.
		name: "carts", setUp: carts, load: perSecond(15, 4),
		budget: budget{median: ballotTime, p99: tailTime, messages: 10, bytes: 1300},
	},
	{
		// A claim is one ballot.
		name: "unique-names", setUp: uniqueNames, load: perSecond(10, 4),
		budget: budget{median: ballotTime, p99: tailTime, messages: 10, bytes: 600},
	},
	{
		// A count is one ballot, and a few are preempted.
		name: "rate-limit", setUp: rateLimit, load: perSecond(15, 4),
		budget: budget{median: ballotTime, p99: tailTime, messages: 11, bytes: 1300},
	},
	{
		// Up to 30 callers wait for the job, and then pass the lock on in two ballots each. Waiters watch the queue.
		name: "nightly-job", setUp: nightlyJob,
		load:   load{callers: 3, every: 3 * time.Second, within: 50 * ms, rounds: 2},
		budget: budget{median: 1200 * ms, p99: 2500 * ms, messages: 100, bytes: 8000},
	},
	{
		// A request is a read and a ballot with 200 bytes.
		name: "scs", setUp: scsSessions, load: perSecond(10, 4),
		budget: budget{median: readTime + ballotTime, p99: tailTime, messages: 14, bytes: 1500},
	},
	{
		// A request costs the same as with scs.
		name: "gorilla", setUp: gorillaSessions, load: perSecond(10, 4),
		budget: budget{median: readTime + ballotTime, p99: tailTime, messages: 14, bytes: 1500},
	},
	{
		// Three requests in four are hits. A miss confirms the expiry, and writes 500 bytes.
		name: "cache", setUp: cache, load: perSecond(25, 4),
		budget: budget{median: readTime, p99: tailTime, messages: 8, bytes: 1000},
	},
	{
		// Most callers miss, confirm the expiry and write. Some writes are sent twice, since the clocks differ.
		name: "stampede", setUp: stampede,
		load:   load{callers: 3, every: 300 * ms, within: 20 * ms, rounds: 60},
		budget: budget{median: readTime + writeTime, p99: tailTime, messages: 13, bytes: 2200},
	},
	{
		// Callers wait for a few runs of the function, however many they are. Only one writes.
		name: "compute-once", setUp: computeOnce,
		load:   load{callers: 15, every: 2 * time.Second, within: 20 * ms, rounds: 3},
		budget: budget{median: time.Second, p99: 2 * time.Second, messages: 15, bytes: 500},
	},
	{
		// One request in five finds 100 expired prices, and writes them again. No step takes a message for each key.
		name: "price-lists", setUp: priceLists, load: perSecond(2, 7),
		budget: budget{median: readTime + writeTime, p99: tailTime, messages: 25, bytes: 6000},
	},
	{
		// Slow reads are too rare to reach the p99, unless they delay other reads.
		name: "cold-reads", setUp: coldReads, load: perSecond(400, 2), memoryBytes: 4 << 20,
		budget: budget{median: readTime, p99: 3 * readTime, messages: 3, bytes: 10},
	},
	{
		// A job is written, listed and deleted. Compactions may write it a few times more, but not the documents.
		name: "outbox", setUp: outbox, load: perSecond(1, 180),
		budget: budget{median: writeTime, p99: tailTime, messages: 12, bytes: 5000},
	},
	{
		// Each of three pages costs a read or two, whatever the size of the group.
		name: "paged-list", setUp: pagedList, load: perSecond(2, 4),
		budget: budget{median: 6 * readTime, p99: tailTime, messages: 10, bytes: 10},
	},
	{
		// A request is a miss and a write of 500 bytes. It is also charged with about a dozen of the tenant's tombstones.
		name: "delete-tenant", setUp: deleteTenant, load: perSecond(5, 4),
		budget: budget{median: readTime + writeTime, p99: tailTime, messages: 11, bytes: 7000},
	},
	{
		// Joining and leaving are one ballot each.
		name: "presence", setUp: presence, load: perSecond(5, 4),
		budget: budget{median: 2 * ballotTime, p99: tailTime, messages: 20, bytes: 2500},
	},
	{
		// An Update waits for about one other ballot.
		name: "hot-update", setUp: hotUpdate, load: perSecond(10, 4),
		budget: budget{median: 2 * ballotTime, p99: 2 * tailTime, messages: 12, bytes: 750},
	},
	{
		// A free lock takes two ballots. A waiter adds two for the queue, and a watch.
		name: "contended-lock", setUp: contendedLock, load: perSecond(1, 12),
		budget: budget{median: 4 * ballotTime, p99: 2 * tailTime, messages: 45, bytes: 3000},
	},
	{
		// Nobody waits much longer than the slow holder takes. Waiters renew their places meanwhile.
		name: "lock-backlog", setUp: lockBacklog, load: perSecond(1, 60),
		budget: budget{median: slowHold / 2, p99: slowHold + 2*time.Second, messages: 110, bytes: 16_000},
	},
	{
		// A write is reported to one watch. The other watches cost nothing, also when the standby joins.
		name: "many-watchers", setUp: manyWatchers, load: perSecond(10, 5), deployAllowance: watchDeployAllowance,
		budget: budget{median: writeTime + readTime, p99: tailTime, messages: 32, bytes: 1500},
	},
	{
		// A request lasts for up to three reads, half a TTL apart. Three watches hear of its write and of its expiry.
		name: "reservations", setUp: reservations, load: perSecond(4, 4),
		budget: budget{median: 2 * reservationTTL, p99: 2*reservationTTL + tailTime, messages: 75, bytes: 1000},
	},
	{
		// Functions that write nothing overlap, so no backlog builds. A request reads before and after its function.
		// Each function still blocks the key for its first lease, so the tenfold load stays below ten calls a second.
		name: "failing-origin", setUp: failingOrigin,
		load:   load{callers: 1, every: 1500 * ms, rounds: 15},
		budget: budget{median: 2 * originTimeout, p99: 6 * originTimeout, messages: 21, bytes: 500},
	},
}
