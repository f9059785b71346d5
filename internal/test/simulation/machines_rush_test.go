//go:build system || invariants

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A rush is a load with short timeouts that uses much of the volumes' IOPS. For a while the machines' capacity dips
// below what the load needs. The resulting retries must not keep the cluster overloaded afterwards.
type rush struct {
	demand
	iops  int // each volume's IOPS before and after the dip
	dip   []limits
	lasts time.Duration
}

// Most reads of a rush miss the cache, since its nodes have less memory than its values take.
const rushValues, rushMemory = 400, 1 << 20

func drawRush(d dice, machines int) *rush {
	r := &rush{iops: oneOf(d, 60, 100), lasts: 3*time.Second + d.upTo(12*time.Second)}
	r.demand = demand{rate: r.iops * (35 + d.IntN(20)) / 100, patience: oneOf[time.Duration](d, 1, 1, 2) * time.Second, tries: oneOf(d, 3, 3, 5), mix: mostlyGets}
	r.dip = drawLimits(d, machines, someOf(d, []shortage{fewIOPS, slowSyncs, thinLink}))
	for i := range r.dip {
		r.dip[i].iops = min(cmp.Or(r.dip[i].iops, r.iops), r.iops)
	}
	return r
}

func (r *rush) String() string {
	if r == nil {
		return "none"
	}
	return fmt.Sprintf("of %d requests a second, with %d tries of %v, on %d IOPS that dip for %v to %v", r.rate, r.tries, r.patience, r.iops, r.lasts.Round(time.Millisecond), r.dip)
}

// playRush checks that a load that was served before a dip in capacity is served again soon afterwards.
func (d *day) playRush() {
	const judgedFor, recoversIn = 5 * time.Second, 30 * time.Second
	r := d.rush
	r.keys, d.memory = rushValues, rushMemory
	for _, n := range d.Running() {
		d.Stop(n.Index)
		d.Restart(n.Index)
	}
	d.Settle()
	usual := slices.Repeat([]limits{{iops: r.iops}}, len(d.hardware))
	d.limit(usual)
	defer d.limit(nil)
	load := d.beginDemand(r.demand)
	defer load.stop()
	// lately returns the most recent requests that have had enough time to finish.
	lately := func() (all, failed []served) {
		to := d.Now() - time.Duration(r.tries)*r.patience
		all = load.between(to-judgedFor, to)
		return all, failures(all)
	}
	observedIn := judgedFor + time.Duration(r.tries)*r.patience

	time.Sleep(observedIn)
	if all, failed := lately(); len(failed) > len(all)/10 {
		// The load and the pending compactions already overload the cluster, so recovery cannot be tested.
		return
	}
	dipped := d.Now()
	d.limit(r.dip)
	time.Sleep(r.lasts)
	d.limit(usual)
	ended := d.Now()
	for time.Sleep(observedIn); ; time.Sleep(time.Second) {
		all, failed := lately()
		if len(failed) <= len(all)/10 {
			break
		}
		if d.Now()-ended > recoversIn+observedIn {
			d.broken("recovery", "%d of %d requests fail %v after the dip: %v", len(failed), len(all), recoversIn, failed[0].err)
		}
	}
	if len(failures(load.between(dipped, ended))) > 0 {
		d.done[overloaded]++
	}
}
