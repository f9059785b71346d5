//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	// gracePeriod is the time that an instance has for Shutdown.
	gracePeriod = 12 * time.Second
	// minStandbyUptime is how long a standby runs before 0.10.0 moves data to it because of its shorter name.
	minStandbyUptime = 30 * time.Second
	// restPeriod is longer than the 6 s for which the last of three proposers waits before it proposes an epoch.
	restPeriod = 8 * time.Second
	// pollInterval is how often the test asks for the membership while it waits.
	pollInterval = 200 * time.Millisecond
)

// A member of 0.10.0 gives data to standbys that have shorter names or no volume, which later versions do not. A rolling
// upgrade loses nothing while such a member proposes the epochs, and the membership comes to rest afterwards.
func TestOldRulesForVolumes(t *testing.T) {
	skipUnlessThorough(t)
	after, before := buildPresent(t), buildReleased(t, "0.10.0", rollingFiles...)
	t.Run("owners stop together", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t, before)
		d.restart(after, "web-1")
		d.restart(after, "tmp-1")
		d.restart(after, "store-3")
		// The proposers are the first voters by name, so the old store-1 decides what happens to the data of these two.
		d.requireOwners("store-1", "store-2", "store-3")
		d.restart(after, "store-2", "store-3")
		d.restart(after, "tmp-2")
		d.restart(after, "web-2")
		d.restart(after, "store-1")
		// The old store-1 may have given the data to these two, which must hand it over before they lose their directories.
		d.restart(after, "tmp-1", "tmp-2")
		d.finish()
	})
	t.Run("shorter names", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t, before)
		d.restart(after, "web-1")
		d.restart(after, "tmp-1")
		upgraded := time.Now()
		d.restart(after, "store-3")
		d.restart(after, "store-2")
		// The old store-1 is the first proposer, and the other two would choose other owners than it does.
		d.requireOwners("store-1", "store-2", "store-3")
		for time.Since(upgraded) < minStandbyUptime+restPeriod {
			time.Sleep(pollInterval)
			d.membership()
		}
		d.restart(after, "store-1")
		d.restart(after, "tmp-2")
		d.restart(after, "web-2")
		d.finish()
	})
}

// A deployment is a Persistent cluster under load. The StatefulSet store has the data at first. The standbys have
// shorter names, and those named tmp have no volume.
type deployment struct {
	t         *testing.T
	instances []*instance
	stop      chan struct{} // closed by stopWriters
	writers   sync.WaitGroup
	// stopWriters may be called more than once.
	stopWriters func()

	began  time.Time
	logged int64 // the last epoch that membership has logged
}

// An instance is a node and the writer that calls it.
type instance struct {
	*node
	// calling is held during each call of the writer and during a restart, as a service ends its requests before Shutdown.
	calling sync.Mutex

	// The writer owns these fields until it ends.
	stored   map[string]bool // whether each key must exist; a key whose last call failed is left out
	failures []string
}

func newDeployment(t *testing.T, b build) *deployment {
	d := &deployment{t: t, stop: make(chan struct{}), began: time.Now()}
	names := []string{"store-1", "store-2", "store-3", "web-1", "web-2", "tmp-1", "tmp-2"}
	nodes := smallCluster(t, len(names))
	set, withVolumes := nodes[:3], nodes[:5]
	for i, n := range nodes {
		n.ID = names[i]
		n.Seeds = []string{set[0].Listen, set[1].Listen, set[2].Listen}
		n.Owners = len(set)
		n.Persistent = slices.Contains(withVolumes, n)
		d.instances = append(d.instances, &instance{node: n, stored: map[string]bool{}})
	}
	for _, n := range set {
		n.Expect = len(set)
	}
	startAll(t, set, b)
	for _, n := range nodes[len(set):] {
		n.start(t, b)
	}
	awaitAll(t, nodes)

	for _, in := range d.instances {
		d.writers.Go(func() { in.write(d.stop) })
	}
	d.stopWriters = sync.OnceFunc(func() {
		close(d.stop)
		d.writers.Wait()
	})
	t.Cleanup(d.stopWriters)
	return d
}

// write puts new keys until stop is closed, and deletes every third of them some seconds later. It overwrites none,
// since that would hide the loss of the earlier value.
func (in *instance) write(stop <-chan struct{}) {
	const deleteAfter = 30 // keys
	key := func(k int) string { return fmt.Sprint(in.ID, "/", k) }
	tick := time.Tick(100 * time.Millisecond)
	for k := 0; ; k++ {
		select {
		case <-stop:
			return
		case <-tick:
		}
		in.call(question{Do: "put", Key: key(k), Value: key(k)})
		if k >= deleteAfter && k%3 == 0 && in.stored[key(k-deleteAfter)] {
			in.call(question{Do: "delete", Key: key(k - deleteAfter)})
		}
	}
}

// call makes a put or a delete, and records its outcome.
func (in *instance) call(q question) {
	in.calling.Lock()
	defer in.calling.Unlock()
	a, err := in.ask(q)
	if err != nil {
		a.Error = err.Error()
	}
	if a.Error != "" {
		delete(in.stored, q.Key)
		in.failures = append(in.failures, fmt.Sprintf("%s %s: %s", q.Do, q.Key, a.Error))
		return
	}
	in.stored[q.Key] = q.Do == "put"
}

// restart shuts the named instances down together, and starts them with b once all have closed. An instance without a
// volume comes back empty.
func (d *deployment) restart(b build, names ...string) {
	t := d.t
	t.Helper()
	stopping := slices.DeleteFunc(slices.Clone(d.instances), func(in *instance) bool { return !slices.Contains(names, in.ID) })
	require.Len(t, stopping, len(names))
	for _, in := range stopping {
		in.calling.Lock()
		defer in.calling.Unlock()
	}
	var shutdowns sync.WaitGroup
	for _, in := range stopping {
		shutdowns.Go(func() {
			a, err := in.ask(question{Do: "shutdown", Within: gracePeriod})
			if err != nil {
				t.Errorf("%s: %v", in.ID, err)
			}
			// A platform ends the process even if Shutdown reports that this is not safe.
			d.logf("%s has shut down, error %q", in.ID, a.Error)
		})
	}
	shutdowns.Wait()
	for _, in := range stopping {
		in.stop(t)
		if !in.Persistent {
			in.Dir = t.TempDir()
		}
		in.start(t, b)
	}
	for _, in := range stopping {
		in.must(t, question{Do: "ready", Delta: int64(len(d.instances))})
	}
	d.membership()
}

// membership returns the current epoch and its owners, and logs them if they are new.
func (d *deployment) membership() (epoch int64, owners []string) {
	a := d.instances[0].must(d.t, question{Do: "owners"})
	if a.Count != d.logged {
		d.logged = a.Count
		d.logf("epoch %d has the owners %v", a.Count, a.Values)
	}
	return a.Count, a.Values
}

func (d *deployment) requireOwners(want ...string) {
	d.t.Helper()
	_, owners := d.membership()
	require.Equal(d.t, want, owners)
}

func (d *deployment) logf(format string, args ...any) {
	d.t.Helper()
	d.t.Logf("%4.1f s: %s", time.Since(d.began).Seconds(), fmt.Sprintf(format, args...))
}

// finish waits until the membership is at rest, and checks every acknowledged put and delete.
func (d *deployment) finish() {
	t := d.t
	t.Helper()
	last, _ := d.membership()
	upgraded := time.Now()
	for changed := upgraded; time.Since(changed) < restPeriod; time.Sleep(pollInterval) {
		if epoch, _ := d.membership(); epoch != last {
			last = epoch
			changed = time.Now()
		}
		require.Less(t, time.Since(upgraded), time.Minute, "the membership does not come to rest")
	}
	for _, in := range d.instances {
		require.Len(t, in.must(t, question{Do: "settled"}).Values, len(d.instances))
	}
	_, owners := d.membership()
	require.Len(t, owners, 3)

	d.stopWriters()
	for i, in := range d.instances {
		reader := d.instances[(i+1)%len(d.instances)]
		deleted := 0
		for key, isStored := range in.stored {
			a := reader.must(t, question{Do: "get", Key: key})
			if isStored {
				require.Equal(t, []string{key}, a.Values, "%s is lost", key)
				continue
			}
			require.True(t, a.NotFound, "%s has reappeared", key)
			deleted++
		}
		require.Positive(t, deleted, in.ID)
		d.logf("%s wrote %d keys and deleted %d; %d calls failed %.200q", in.ID, len(in.stored), deleted, len(in.failures),
			in.failures[:min(2, len(in.failures))])
	}
}
