//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// TestSimDeployment has a platform without volumes take some of its actions, at the pace of its probes and with
// handovers of up to half the grace period. Half of the seeds run on overloaded machines. Every new instance must become
// ready, and every acknowledged write must stay.
func TestSimDeployment(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	kvtest.Seeds(t, effort.ChooseByLevel(1, 3, 10), func(t *testing.T, seed uint64) {
		tune := func(_ int, o *kvstore.Options) { o.ReplaceAfter, o.MoveBytesPerSecond = 20*time.Second, ballastRate }
		scenario{instances: 3 + int(seed%2), tune: tune, play: playDeployment}.run(t, seed)
	})
}

// A deployment is a service whose pods a controller replaces.
type deployment struct {
	*service
	pods       []int // the machines of those that are to run, the oldest first
	overloaded bool

	mu           sync.Mutex // guards what follows
	serving      []*kvstore.DB
	acknowledged []string // keys, each of which is its own value
}

var actions = []struct {
	name string
	play func(*deployment)
}{
	{"rolling update", (*deployment).roll},
	{"rolling update of a setting", (*deployment).rollSetting},
	{"rolling update of the data centre", (*deployment).rollCentre},
	{"blue-green", (*deployment).blueGreen},
	{"rollback", (*deployment).rollBack},
	{"kills in turn", (*deployment).killInTurn},
}

func playDeployment(s *service) {
	d := &deployment{service: s, overloaded: s.dice.oneIn(2), serving: slices.Clone(s.balanced)}
	for _, n := range s.Running() {
		d.pods = append(d.pods, n.Index)
	}
	handover := oneOf(s.dice, 0, s.grace/4, s.grace/2)
	if d.overloaded { // The stalls add up to a third to that.
		handover = handover * 3 / 4
	}
	s.T.Logf("a handover takes %v; overloaded: %v", handover, d.overloaded)
	s.addBallast(handover)
	d.amidWork(func() {
		for range 2 {
			action := oneOf(s.dice, actions...)
			s.T.Log(s.Now(), action.name)
			action.play(d)
			d.await("the exits", func() bool { return !d.reap() })
			d.awaitRest()
		}
	})
	require.NotEmpty(s.T, d.acknowledged)
	for _, key := range d.acknowledged {
		it, err := s.Running()[0].Get(s.ctx, key)
		require.NoError(s.T, err, key)
		require.Equal(s.T, key, string(it.Value))
	}
}

// amidWork has a caller write meanwhile, and overloaded machines stand still now and then.
func (d *deployment) amidWork(do func()) {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithCancel(d.ctx)
	defer cancel()
	callers, machine := d.dice.fork(), d.dice.fork()
	work.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			d.put(ctx, callers, fmt.Sprint("w", n))
			time.Sleep(callers.upTo(4 * time.Second))
		}
	})
	work.Go(func() {
		for d.overloaded && ctx.Err() == nil {
			stall := machine.upTo(oneOf(machine, 300*time.Millisecond, 2*time.Second))
			d.Freeze(machine.IntN(machines), stall)
			time.Sleep(stall)
		}
	})
	do()
}

func (d *deployment) put(ctx context.Context, callers dice, key string) {
	d.mu.Lock()
	serving := slices.Clone(d.serving)
	d.mu.Unlock()
	if len(serving) == 0 {
		return
	}
	_, err := oneOf(callers, serving...).Put(ctx, key, []byte(key))
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.acknowledged = append(d.acknowledged, key)
	}
}

// create starts a pod on a machine that is free, which may have been another pod's a moment ago.
func (d *deployment) create() int {
	d.await("a machine", func() bool {
		d.reap()
		return slices.Contains(d.taken[:], false)
	})
	free := slices.DeleteFunc(d.dice.Perm(machines), func(i int) bool { return d.taken[i] })
	d.Restart(free[0])
	d.pods = append(d.pods, free[0])
	return free[0]
}

// probe waits until a pod is ready. That takes at most a wait for one owner, and two moves.
func (d *deployment) probe(i int) {
	db := d.Node(i).DB()
	for began := d.Now(); ; time.Sleep(time.Second) {
		d.reap()
		err := db.Health(d.ctx)
		if err == nil {
			break
		}
		require.Less(d.T, d.Now()-began, time.Minute, "the pod on %d is not ready: %v", i, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.serving = append(d.serving, db)
}

// retire takes a pod out of the deployment, and out of its service.
func (d *deployment) retire(i int) {
	d.pods = slices.DeleteFunc(d.pods, func(j int) bool { return j == i })
	d.mu.Lock()
	defer d.mu.Unlock()
	d.serving = slices.DeleteFunc(d.serving, func(db *kvstore.DB) bool { return db == d.Node(i).DB() })
}

// kill ends a pod without a Shutdown. Its connections either end with it or fall silent.
func (d *deployment) kill(i int) {
	d.retire(i)
	if d.dice.oneIn(2) {
		d.Stop(i)
	}
	d.destroy(d.Cluster, i)
}

// reap deletes the pods that have exited, and reports whether some have yet to. The platform does not ask whether an
// exit was safe.
func (d *deployment) reap() bool {
	for i, t := range d.stopping {
		if t == nil || len(t.result) == 0 {
			continue
		}
		err := d.exited(d.Cluster, i)
		if err != nil {
			d.T.Log(d.Now(), i, err)
		}
	}
	return d.busy()
}

// roll starts each new pod at the SIGTERM of an old one, and probes it after that one's drain.
func (d *deployment) roll() {
	old := slices.Clone(d.pods)
	next := d.create()
	for n, i := range old {
		d.probe(next)
		d.retire(i)
		if n < len(old)-1 {
			next = d.create()
		}
		time.Sleep(d.dice.upTo(3 * time.Second))
		d.terminate(d.Cluster, i)
		time.Sleep(2 * time.Second)
	}
}

// rollSetting is a rolling update whose pods have another setting. Zones are among them, since nothing else fails here.
func (d *deployment) rollSetting() {
	zone := setting{"Zone", func(o *kvstore.Options) { o.Zone = "new" }}
	changed := oneOf(d.dice, append(slices.Clone(settings), zone)...)
	d.T.Log(changed.name)
	d.deployed = append(d.deployed, changed)
	d.roll()
}

// rollCentre must get no further than its first pod, which can take no owner's place. It is then rolled back.
func (d *deployment) rollCentre() {
	before := d.deployed
	d.deployed = append(slices.Clone(before), setting{"DataCenter", func(o *kvstore.Options) { o.DataCenter = "new" }})
	first := d.create()
	for range 20 {
		time.Sleep(time.Second)
		require.Error(d.T, d.Node(first).DB().Health(d.ctx), "the deploy would go on to stop an owner")
	}
	d.deployed = before
	d.retire(first)
	d.terminate(d.Cluster, first)
}

// blueGreen stops all old pods once all new ones are ready, in any order and up to seconds apart.
func (d *deployment) blueGreen() {
	old := slices.Clone(d.pods)
	for range old {
		d.create()
	}
	for _, i := range slices.Clone(d.pods[len(old):]) {
		d.probe(i)
	}
	apart := oneOf(d.dice, time.Second, 5*time.Second, 12*time.Second)
	for _, n := range d.dice.Perm(len(old)) {
		d.retire(old[n])
		d.terminate(d.Cluster, old[n])
		time.Sleep(d.dice.upTo(apart))
		d.reap()
	}
}

// rollBack replaces the pods of a version that crashes. The first one has crashed long before, and the others may do so
// in the moment before they are deleted.
func (d *deployment) rollBack() {
	old := slices.Clone(d.pods)
	d.retire(old[0])
	d.Crash(old[0])
	time.Sleep(d.dice.upTo(15 * time.Second))
	d.probe(d.create())
	d.destroy(d.Cluster, old[0])
	for _, i := range old[1:] {
		time.Sleep(d.dice.upTo(2 * time.Second))
		d.probe(d.create())
		d.kill(i)
	}
}

// killInTurn kills and replaces each pod, 50 s apart. Nothing paces that, and the new pod is probed only at the end of its turn.
func (d *deployment) killInTurn() {
	for _, i := range slices.Clone(d.pods) {
		d.kill(i)
		next := d.create()
		time.Sleep(50 * time.Second)
		d.probe(next)
	}
}
