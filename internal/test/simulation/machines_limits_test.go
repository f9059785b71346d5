//go:build system || invariants

package simulation

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// megabit is 1 Mbit/s in bytes a second.
const megabit = 1_000_000 / 8

// limits describes one machine's resource limits. A zero field means no limit.
type limits struct {
	room      int64         // bytes that are free on the volume before it is filled
	iops      int           // shared by reads and syncs
	sync      time.Duration // the duration of each sync
	bandwidth int64         // to and from the other nodes, in bytes a second
}

func (l limits) String() string {
	var all []string
	if l.room > 0 {
		all = append(all, fmt.Sprint(l.room>>10, " KiB free"))
	}
	if l.iops > 0 {
		all = append(all, fmt.Sprint(l.iops, " IOPS"))
	}
	if l.sync > 0 {
		all = append(all, fmt.Sprint("syncs of ", l.sync))
	}
	if l.bandwidth > 0 {
		all = append(all, fmt.Sprint(l.bandwidth/megabit, " Mbit/s"))
	}
	return "{" + strings.Join(all, ", ") + "}"
}

// carries returns the time that the link needs to transfer the given number of bytes.
func (l limits) carries(bytes int64) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(l.bandwidth)
}

// A shortage picks a random limit for one resource, and returns a function that applies the limit to a machine.
type shortage func(d dice) func(*limits)

var shortages = []shortage{littleRoom, fewIOPS, slowSyncs, thinLink}

// littleRoom limits free disk space. Each machine gets a different amount, because real volumes never fill at the
// same instant.
func littleRoom(d dice) func(*limits) {
	return func(l *limits) { l.room = 1<<20 + d.Int64N(1<<20) }
}

func fewIOPS(d dice) func(*limits) {
	iops := oneOf(d, 20, 30, 100)
	return func(l *limits) { l.iops = iops }
}

func slowSyncs(d dice) func(*limits) {
	sync := (100*time.Millisecond + d.upTo(4900*time.Millisecond)).Truncate(time.Millisecond)
	return func(l *limits) { l.sync = sync }
}

func thinLink(d dice) func(*limits) {
	bandwidth := oneOf[int64](d, 1, 1, 2, 10) * megabit
	return func(l *limits) { l.bandwidth = bandwidth }
}

// drawLimits applies each shortage either to one random machine or to all machines.
func drawLimits(d dice, machines int, of []shortage) []limits {
	all := make([]limits, machines)
	for _, short := range of {
		apply := short(d)
		if d.oneIn(3) {
			apply(&all[d.IntN(machines)])
			continue
		}
		for i := range all {
			apply(&all[i])
		}
	}
	return all
}

// slowest returns the worst speed of each resource across the machines. An unlimited speed is set far above what a
// run needs.
func slowest(machines []limits) limits {
	worst := limits{iops: math.MaxInt32, bandwidth: math.MaxInt32}
	for _, l := range machines {
		worst.sync = max(worst.sync, l.sync)
		if l.iops > 0 {
			worst.iops = min(worst.iops, l.iops)
		}
		if l.bandwidth > 0 {
			worst.bandwidth = min(worst.bandwidth, l.bandwidth)
		}
	}
	worst.sync += time.Second / time.Duration(worst.iops)
	return worst
}

// limit sets the speeds of all machines. Nil lifts their limits.
func (d *day) limit(machines []limits) {
	for i := range d.hardware {
		var l limits
		if machines != nil {
			l = machines[i]
		}
		d.disks[i].SetIOPS(l.iops)
		d.SlowDisk(i, l.sync)
		d.bandwidth[i].Store(l.bandwidth)
	}
}

// link routes a message over the sender's link if its bandwidth is limited, and otherwise over the receiver's link.
func (d *day) link(from, to int) kvtest.Link {
	if rate := d.bandwidth[from].Load(); rate > 0 {
		return kvtest.Link{Name: fmt.Sprint("from ", from), BytesPerSecond: rate}
	}
	return kvtest.Link{Name: fmt.Sprint("to ", to), BytesPerSecond: d.bandwidth[to].Load()}
}

// smallVolumes returns the number of initial nodes with limited disk space.
func (d *day) smallVolumes() (n int) {
	for _, l := range d.hardware[:d.nodes] {
		if l.room > 0 {
			n++
		}
	}
	return n
}

// mayRefusePuts reports whether some keys may lack a majority of owners with free space.
func (d *day) mayRefusePuts() bool {
	away := 0
	if d.job.name == catchUp {
		away = 1
	}
	return d.smallVolumes() > 0 && d.smallVolumes()+away >= min(d.nodes, 2)
}

// fillVolumes makes the volumes small, and writes until puts are refused, or until each volume must be full.
func (d *day) fillVolumes() {
	const valueBytes, refusals = 50_000, 3
	if d.smallVolumes() == 0 {
		return
	}
	// Use the highest usage of any node, because a stopped node will need as much space as the others.
	var used, most int64
	for _, n := range d.Nodes() {
		used = max(used, n.Disk().Used())
	}
	for i, l := range d.hardware[:d.nodes] {
		if l.room > 0 {
			d.Node(i).Disk().SetCapacity(used + l.room)
			most = max(most, l.room)
		}
	}
	enough := d.stored + most*int64(max(d.nodes, 3))/2
	for refused := 0; d.stored < enough; time.Sleep(20 * time.Millisecond) {
		err := d.storeLarge(valueBytes)
		if err == nil {
			continue
		}
		require.True(d.T, d.mayRefusePuts(), "BROKEN service: a put fails although most volumes have room: %v", err)
		refused++
		if refused == refusals {
			d.done[refusedPuts]++
			return
		}
		time.Sleep(3 * time.Second) // Compactions may free a little space.
	}
}

// makeRoom does what the manual advises for a full volume: "Delete keys, [...] grow the volume [...]. Writes resume a few
// seconds after there is room, without a restart."
func (d *day) makeRoom() {
	if d.smallVolumes() == 0 {
		return
	}
	takesPuts := func() bool {
		return !slices.ContainsFunc(d.Running(), func(n *kvtest.Node) bool {
			_, err := n.Put(d.T.Context(), smallKey(d.dice.IntN(d.smallValues)), noise(d.dice, smallBytes), kvstore.All)
			return err != nil
		})
	}
	if d.deletes {
		for _, key := range d.large {
			err := patiently(func() error { return oneOf(d.dice, d.Running()...).Delete(d.T.Context(), key) })
			require.NoError(d.T, err, "BROKEN service: a delete fails on full volumes")
		}
		d.await("room", "puts to succeed after the deletes", 5*time.Minute, takesPuts)
		d.done[roomByDeletes]++
	}
	for _, n := range d.Nodes() {
		n.Disk().SetCapacity(1 << 40)
	}
	d.await("room", "puts to succeed on larger volumes", 30*time.Second, takesPuts)
}
