//go:build system || invariants

package simulation

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// TestSimPlatformWithVolumes has a platform run a StatefulSet among other instances. Whatever it does, data leaves a
// healthy pod only for a lower pod of the same set, and goes only to instances with volumes.
func TestSimPlatformWithVolumes(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	kvtest.Seeds(t, 5, func(t *testing.T, seed uint64) {
		m := drawMixedService(seed)
		t.Log(m.instances)
		scenario{instances: m.pods, persistent: true, tune: m.configure, play: m.play}.run(t, seed)
	})
}

// maxPods is the number of machines that are reserved for the StatefulSet with the data.
const maxPods = 5

// An instance is what a machine runs. The instances of a group start and stop together.
type instance struct {
	name, group, centre string
	hasVolume           bool
}

// A mixedService is a StatefulSet on the first machines, and another set, a job and a canary on the others.
type mixedService struct {
	*service
	instances   []instance
	pods, zones int
	// excused holds the machines that have been dead, and may therefore be replaced by any instance with a volume.
	excused  map[int]bool
	lastSeen [machines]time.Duration
	// last holds the owners at the last check, in the epoch lastEpoch.
	last      []int
	lastEpoch uint64
}

func drawMixedService(seed uint64) *mixedService {
	d := dice{rand.New(rand.NewPCG(seed, 1))}
	m := &mixedService{pods: 3 + d.IntN(3), zones: oneOf(d, 1, 3), excused: map[int]bool{}, last: []int{0, 1, 2}}
	stem := oneOf(d, "store-", "checkout-api-", "n")
	first := d.IntN(2)
	for i := range maxPods {
		m.instances = append(m.instances, instance{name: fmt.Sprint(stem, first+i), group: "set", hasVolume: true})
	}
	other := instance{group: "other set", hasVolume: d.oneIn(2)}
	otherStem := oneOf(d, "w", "web-", "store-front-")
	job := instance{group: "job", centre: oneOf(d, "", "", "elsewhere"), hasVolume: d.oneIn(2)}
	for i := range 3 {
		other.name = fmt.Sprint(otherStem, i)
		job.name = fmt.Sprintf("j-%c%x", 'x'+i, d.IntN(1<<16))
		m.instances = append(m.instances, other, job)
	}
	m.instances = append(m.instances, instance{name: oneOf(d, stem+"canary-0", "mac"), group: "canary", hasVolume: d.oneIn(2)})
	return m
}

func (m *mixedService) configure(i int, o *kvstore.Options) {
	in := m.instances[i]
	o.NodeID = in.name
	o.Persistent = in.hasVolume
	o.DataCenter = in.centre
	o.Zone = fmt.Sprint(i % m.zones)
}

func (m *mixedService) play(s *service) {
	m.service = s
	steps := []func(){m.toggleGroup, m.toggleGroup, m.toggleGroup, m.deploy, m.stopPods, m.stopPods, m.scale, m.crashPod}
	for range 8 {
		oneOf(s.dice, steps...)()
		m.watch(s.dice.upTo(2 * s.replaceAfter))
		m.await("a steady cluster", m.isSteady)
		clear(m.excused)
		s.write(s.Node(0).DB())
	}
}

// isSteady reports whether all owners run and have their data.
func (m *mixedService) isSteady() bool {
	m.watch(time.Second)
	status := m.status()
	isMissing := func(member kvstore.MemberStatus) bool {
		return !member.Standby && (member.Silent || member.Lacking > 0)
	}
	return status.Ready && status.Change == nil && !slices.ContainsFunc(status.Members, isMissing)
}

// watch checks the owners for some time, and restarts the instances that ask for it.
func (m *mixedService) watch(d time.Duration) {
	for until := m.Now() + d; m.Now() < until; time.Sleep(200*time.Millisecond + 7) {
		for _, n := range m.Running() {
			if m.stopping[n.Index] == nil && failsLiveness(n.DB()) {
				m.Stop(n.Index)
				m.Restart(n.Index)
			}
		}
		m.excuseTheDead()
		m.checkOwners()
	}
}

// excuseTheDead notes the instances that have been away for ReplaceAfter, however they have stopped.
func (m *mixedService) excuseTheDead() {
	for i, n := range m.Nodes() {
		hasClosed := m.stopping[i] != nil && len(m.stopping[i].result) > 0
		if n.Runs() && !hasClosed {
			m.lastSeen[i] = m.Now()
		}
		// The owners count in ticks, and may need a moment to reach an instance that is back.
		if m.Now()-m.lastSeen[i] > m.replaceAfter-3*time.Second {
			m.excused[i] = true
		}
	}
}

// checkOwners fails the test if the owners have changed for no good reason since its last call.
func (m *mixedService) checkOwners() {
	var owners []int
	var newest uint64
	for _, n := range m.Running() {
		r := n.DB().Ring()
		if r == nil || r.Epoch() <= newest {
			continue
		}
		newest = r.Epoch()
		owners = nil
		for _, node := range r.Nodes() {
			if node.Weight > 0 {
				owners = append(owners, slices.IndexFunc(m.instances, func(in instance) bool { return in.name == node.ID }))
			}
		}
	}
	if newest <= m.lastEpoch {
		return
	}
	gone := slices.DeleteFunc(slices.Clone(m.last), func(i int) bool { return slices.Contains(owners, i) })
	added := slices.DeleteFunc(slices.Clone(owners), func(i int) bool { return slices.Contains(m.last, i) })
	require.Len(m.T, owners, 3)
	for _, heir := range added {
		in := m.instances[heir]
		require.True(m.T, in.hasVolume && in.centre == "", "%v has got data", in)
		mayInherit := func(owner int) bool {
			isSet := strings.HasSuffix(in.group, "set") && in.group == m.instances[owner].group
			return m.excused[owner] || (isSet && heir < owner)
		}
		require.True(m.T, slices.ContainsFunc(gone, mayInherit), "%v has got the data of %v", in, gone)
	}
	m.last = owners
	m.lastEpoch = newest
}

// shutDown terminates instances up to seconds apart, and waits until they have exited, safely or not.
func (m *mixedService) shutDown(machines []int) {
	apart := oneOf(m.dice, 0, time.Second, 8*time.Second)
	for _, i := range machines {
		m.T.Log(m.Now(), "stopping", m.instances[i].name)
		m.terminate(m.Cluster, i)
		m.watch(m.dice.upTo(apart + 1))
	}
	for _, i := range machines {
		for len(m.stopping[i].result) == 0 {
			m.watch(time.Millisecond)
		}
		err := m.exited(m.Cluster, i)
		require.True(m.T, err == nil || errors.Is(err, kvstore.ErrNotReady), err)
	}
}

// toggleGroup starts a group. If it runs, its instances disappear, unless one of them has replaced a dead owner.
func (m *mixedService) toggleGroup() {
	group := oneOf(m.dice, "other set", "job", "canary")
	var members []int
	for i, in := range m.instances {
		if in.group == group {
			members = append(members, i)
		}
	}
	if !m.Node(members[0]).Runs() {
		for _, i := range members {
			m.Restart(i)
		}
		return
	}
	if slices.ContainsFunc(members, func(i int) bool { return slices.Contains(m.last, i) }) {
		return
	}
	if m.dice.oneIn(2) {
		m.shutDown(members)
	}
	for _, i := range members {
		m.destroy(m.Cluster, i)
	}
}

func (m *mixedService) deploy() {
	for i := m.pods - 1; i >= 0; i-- {
		m.shutDown([]int{i})
		m.watch(m.dice.upTo(8 * time.Second))
		m.Restart(i)
		m.awaitHealthy(i)
	}
}

// stopPods evicts two pods or stops the whole set, and starts them again.
func (m *mixedService) stopPods() {
	pods := m.dice.Perm(m.pods)[:oneOf(m.dice, 2, m.pods)]
	m.shutDown(pods)
	for _, i := range pods {
		m.Restart(i)
	}
}

// scale removes the highest pods, or adds pods.
func (m *mixedService) scale() {
	wanted := 3 + m.dice.IntN(maxPods-2)
	var removed []int
	for ; m.pods > wanted; m.pods-- {
		removed = append(removed, m.pods-1)
	}
	m.shutDown(removed)
	m.watch(time.Duration(len(removed)) * 2 * m.replaceAfter)
	for _, i := range removed {
		if slices.Contains(m.last, i) {
			// The only pod of a zone needs the operator.
			require.NoError(m.T, m.Node(0).DB().Remove(m.ctx, m.instances[i].name))
		}
	}
	for ; m.pods < wanted; m.pods++ {
		m.Restart(m.pods)
	}
}

func (m *mixedService) crashPod() {
	i := m.dice.IntN(m.pods)
	m.T.Log(m.Now(), "crashing", m.instances[i].name)
	m.Crash(i)
	m.watch(m.dice.upTo(3 * m.replaceAfter))
	m.Restart(i)
}
