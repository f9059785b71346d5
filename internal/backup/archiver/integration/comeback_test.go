//go:build system || invariants

package integration_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// listed says which machines a headless service lists. The tests that use it run one after another.
var listed [7]atomic.Bool

// A name server in memory takes the place of the system's.
func init() {
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerWithListed(server)
		return client, nil
	}}
	_, _, _ = net.DefaultResolver.LookupSRV(context.Background(), "", "", "shop.test.") // The resolver must not set itself up within a simulation.
}

// answerWithListed answers one question with an SRV record for each machine that is listed (RFC 1035, section 4).
func answerWithListed(conn net.Conn) {
	defer conn.Close()
	var size uint16
	_ = binary.Read(conn, binary.BigEndian, &size) // A size of 0 is refused below.
	question := make([]byte, size)
	_, err := io.ReadFull(conn, question)
	if err != nil || size < 17 {
		return
	}
	const headBytes, answersAt = 12, 7
	answer := []byte{question[0], question[1], 0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}
	answer = append(answer, question[headBytes:headBytes+slices.Index(question[headBytes:], 0)+5]...)
	for i := range listed {
		if listed[i].Load() {
			answer = append(answer, 0xc0, headBytes, 0, 33, 0, 1, 0, 0, 0, 5, 0, 15, 0, 0, 0, 0, 0, 1)
			answer = fmt.Appendf(answer, "\x02n%d\x04test\x00", i)
			answer[answersAt]++
		}
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(answer))), answer...))
}

// asService plays a scenario of a service without volumes, whose owners 0, 1 and 2 take 12 s to hand over.
func asService(scenario func(w *world)) func(*testing.T) {
	return func(t *testing.T) {
		effort.SkipInQuickRun(t)
		for i := range listed {
			listed[i].Store(false)
		}
		inWorld(t, func(w *world) {
			w.configure = func(i int, o *kvstore.Options) {
				listed[i].Store(true)
				o.Listen, o.Seeds, o.Expect = fmt.Sprintf("n%d.test.:1", i), []string{"srv://shop.test."}, 3
				o.Owners, o.MoveBytesPerSecond = 3, 10_000
			}
			w.loseAll()
			w.found(0, 1, 2)
			w.put("k", 120, 1000)
			w.archived(5 * time.Second)
			scenario(w)
		})
	}
}

// scaleToZero has the owners shut down, and gives a function that waits until the platform has taken them away.
func (w *world) scaleToZero() (exited func()) {
	var stops sync.WaitGroup
	for i := range 3 {
		db := w.Node(i).DB()
		stops.Go(func() { _ = db.Shutdown(w.ctx) }) // It fails at an owner that a handover has left behind alone.
	}
	return func() {
		stops.Wait()
		w.deletePods(0, 1, 2)
	}
}

func (w *world) deletePods(machines ...int) {
	for _, i := range machines {
		w.Retire(i)
		listed[i].Store(false)
	}
}

// failsLiveness is what /livez asks.
func (w *world) failsLiveness(i int) bool {
	ended, cancel := context.WithCancel(w.ctx)
	cancel()
	return errors.Is(w.Node(i).DB().Ready(ended), kvstore.ErrReopen)
}

// comesBack restarts the instances that ask for it, until all are healthy.
func (w *world) comesBack() {
	for began := w.Now(); ; time.Sleep(time.Second) {
		var unhealthy error
		for _, n := range w.Running() {
			if w.failsLiveness(n.Index) {
				w.Stop(n.Index)
				w.Restart(n.Index)
			}
			unhealthy = errors.Join(unhealthy, n.DB().Health(w.ctx))
		}
		if unhealthy == nil {
			break
		}
		w.Less(w.Now()-began, 2*time.Minute, "%v", unhealthy)
	}
	w.holds(w.db(), w.model)
	w.put("later", 10, 10)
	w.archived(30 * time.Second)
	w.covers()
}

func (w *world) advice() string {
	s, err := w.db().Status(w.ctx)
	w.NoError(err)
	return s.Advice
}

func TestAServiceComesBackWheneverItStarts(t *testing.T) {
	// The old instances exit after 22 s.
	for _, seconds := range [][3]int{{2, 2, 2}, {15, 15, 15}, {1, 20, 20}, {1, 1, 20}} {
		t.Run(fmt.Sprint(seconds), asService(func(w *world) {
			began, exited := w.Now(), w.scaleToZero()
			for i, at := range seconds {
				time.Sleep(began + time.Duration(at)*time.Second - w.Now())
				w.Restart(3 + i)
			}
			exited()
			w.comesBack()
		}))
	}
	t.Run("when they are killed in their handover", asService(func(w *world) {
		exited := w.scaleToZero()
		w.start(3, 4, 5)
		time.Sleep(5 * time.Second)
		w.deletePods(0, 1, 2)
		exited()
		w.comesBack()
	}))
	t.Run("when the last one can admit nobody", asService(func(w *world) {
		w.deletePods(0, 1)
		w.start(3, 4, 5)
		time.Sleep(5 * time.Second)
		w.deletePods(2)
		w.comesBack()
	}))
}

// TestOwnersHandOverBeforeTheirLastUpload: a Deployment that has started all new pods stops one old one, and the other
// two just before or after the first move would begin again. A move takes about as long as the limit allows without a
// warning, and 3 s of the grace period go to a drain. One owner may then run out of time, but never two.
func TestOwnersHandOverBeforeTheirLastUpload(t *testing.T) {
	for _, apart := range []time.Duration{7400 * time.Millisecond, 7700 * time.Millisecond} {
		t.Run(apart.String(), asService(func(w *world) {
			asOwner := w.configure
			w.configure = func(i int, o *kvstore.Options) {
				asOwner(i, o)
				o.MoveBytesPerSecond = 11_000
			}
			w.start(3, 4, 5)
			time.Sleep(10 * time.Second)
			ends := make(chan error, 3)
			for i, delay := range []time.Duration{0, apart, apart} {
				db := w.Node(i).DB()
				time.AfterFunc(delay, func() {
					grace, cancel := context.WithTimeout(w.ctx, 24*time.Second)
					defer cancel()
					ends <- db.Shutdown(grace)
				})
			}
			late := slices.DeleteFunc([]error{<-ends, <-ends, <-ends}, func(err error) bool { return err == nil })
			w.LessOrEqual(len(late), 1, "%v", late)
			w.deletePods(0, 1, 2)
			w.holds(w.db(), w.model)
		}))
	}
}

// TestDesertedSuccessorsStopAtOnce: the service is down until they have been restarted, and Kubernetes sends SIGTERM for that.
func TestDesertedSuccessorsStopAtOnce(t *testing.T) {
	asService(func(w *world) {
		exited := w.scaleToZero()
		w.start(3, 4, 5)
		time.Sleep(5 * time.Second)
		w.deletePods(0, 1, 2)
		exited()
		for i := 3; i < 6; i++ {
			for began := w.Now(); !w.failsLiveness(i); time.Sleep(time.Second) {
				w.Less(w.Now()-began, time.Minute)
			}
			began := w.Now()
			w.NoError(w.Node(i).DB().Shutdown(w.ctx))
			w.Less(w.Now()-began, 2*time.Second)
			w.Stop(i)
			w.Restart(i)
		}
		w.comesBack()
	})(t)
}

func TestStandbysDoNotDesertOwnersThatAreCutOff(t *testing.T) {
	asService(func(w *world) {
		exited := w.scaleToZero()
		w.start(3, 4, 5)
		time.Sleep(3 * time.Second)
		w.Partition([]int{0, 1, 2})
		time.Sleep(17 * time.Second)
		for i := 3; i < 6; i++ {
			w.False(w.failsLiveness(i))
		}
		exited()
		w.Heal()
		w.comesBack()
	})(t)
}

func TestAStandbyThatMissedTheHandoverIsNotDeserted(t *testing.T) {
	asService(func(w *world) {
		w.Restart(6)
		w.NoError(w.whyNotReady(6))
		w.start(3, 4, 5)
		time.Sleep(2 * time.Second)
		exited := w.scaleToZero()
		time.Sleep(2 * time.Second)
		w.Partition([]int{6})
		exited()
		w.Heal()
		time.Sleep(time.Minute)
		w.False(w.failsLiveness(6))
		w.Zero(w.status().Restored)
		w.comesBack()
	})(t)
}

// TestAStandbyKnowsOwnersThatJoinedAfterIt: it has dialled them before they knew their cluster, so their handshakes name none.
func TestAStandbyKnowsOwnersThatJoinedAfterIt(t *testing.T) {
	asService(func(w *world) {
		w.Restart(6)
		w.NoError(w.whyNotReady(6))
		for i := 3; i < 6; i++ {
			w.Restart(i)
			w.SlowDisk(i, 300*time.Millisecond)
			w.NoError(w.whyNotReady(i))
			w.SlowDisk(i, 0)
		}
		w.scaleToZero()()
		time.Sleep(time.Minute) // The seeds are looked up again.

		var stops sync.WaitGroup
		defer stops.Wait()
		for i := 3; i < 6; i++ {
			db := w.Node(i).DB()
			stops.Go(func() { _ = db.Shutdown(w.ctx) }) // One standby is too few for a handover.
		}
		time.Sleep(10 * time.Second)
		w.False(w.failsLiveness(6))
	})(t)
}

func TestTheStatusNamesWhatKeepsAServiceFromComingBack(t *testing.T) {
	t.Run("a pod of a lost machine", asService(func(w *world) {
		w.deletePods(1, 2)
		w.Retire(0)
		w.start(3, 4, 5)
		time.Sleep(20 * time.Second)
		w.Regexp("n0.test.*by force.*kubectl delete pod", w.advice())
		w.deletePods(0)
		w.comesBack()
	}))
	t.Run("a standby of owners that have crashed", asService(func(w *world) {
		w.start(3)
		w.NoError(w.whyNotReady(3))
		w.deletePods(0, 1, 2)
		time.Sleep(20 * time.Second)
		w.Contains(w.advice(), "stop all members and restore the archive")
		w.deletePods(3)
		w.start(3, 4, 5)
		w.comesBack()
	}))
}

func TestADeployThatNamesTheDataCentreWaits(t *testing.T) {
	asService(func(w *world) {
		unnamed := w.configure
		w.configure = func(i int, o *kvstore.Options) {
			unnamed(i, o)
			o.DataCenter = "east"
		}
		w.start(3)
		time.Sleep(30 * time.Second)
		w.ErrorContains(w.Node(3).DB().Health(w.ctx), `data centre "east" has no owners`)
		s, err := w.Node(3).DB().Status(w.ctx)
		w.NoError(err)
		w.Contains(s.Advice, "Options.DataCenter, roll it back")

		// The manual's way to the new name is a stop of all instances.
		w.NoError(w.Node(3).DB().Shutdown(w.ctx))
		w.deletePods(3)
		w.scaleToZero()()
		w.start(4, 5, 6)
		w.comesBack()
		w.Empty(w.advice())
	})(t)
}

func TestADataCentreIsReadyOnceItHasOwners(t *testing.T) {
	asService(func(w *world) {
		unnamed := w.configure
		w.configure = func(i int, o *kvstore.Options) {
			unnamed(i, o)
			o.DataCenter = "west"
		}
		w.start(3, 4, 5)
		w.await("the advice", time.Minute, func() bool { return strings.Contains(w.advice(), "has only standbys") })
		weights := map[string]float64{}
		for i := 3; i < 6; i++ {
			weights[w.Node(i).ID()] = 1
		}
		for _, err := range w.Node(0).DB().Change(w.ctx, kvstore.Change{Weights: weights}) {
			w.NoError(err)
		}
		for i := 3; i < 6; i++ {
			w.await("health", 2*time.Minute, func() bool { return w.Node(i).DB().Health(w.ctx) == nil })
		}
	})(t)
}

func TestAServiceThatHasLostExpectIsToldToSetIt(t *testing.T) {
	asService(func(w *world) {
		w.scaleToZero()()
		withExpect := w.configure
		w.configure = func(i int, o *kvstore.Options) {
			withExpect(i, o)
			o.Expect = 0
		}
		w.start(3, 4, 5)
		time.Sleep(20 * time.Second)
		w.Contains(w.advice(), "with Options.Expect")
		w.NotContains(w.advice(), "Bootstrap")

		w.configure = withExpect
		for i := 3; i < 6; i++ {
			w.Stop(i)
		}
		w.start(3, 4, 5)
		w.comesBack()
	})(t)
}
