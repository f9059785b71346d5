//go:build system || invariants

package everyday

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"
)

const (
	// requestTimeout ends the wait for a lock or an event. Single calls end sooner, at the default of MaxRequest.
	requestTimeout = time.Minute
	// maxDeployRate limits the requests per second during a deploy, to keep the test short.
	maxDeployRate = 100
)

// A load says when requests arrive. They do not wait for earlier ones, so a slow store builds a backlog.
type load struct {
	callers int           // requests in each round, at the usual size
	every   time.Duration // the length of a round
	within  time.Duration // the start of a round in which its requests arrive; zero means all of it
	rounds  int           // of steady traffic
	repeats int           // further requests of each caller, which do wait for the one before, as a worker's do
}

// perSecond returns a load without bursts.
func perSecond(requests, seconds int) load {
	return load{callers: requests, every: time.Second, rounds: seconds}
}

// A request is the work that an instance does for one user. It makes one call or a few.
type request struct {
	*instance
	ctx        context.Context
	id         string // unique in the run
	round      int
	random     *rand.Rand
	hasty      bool // has the shorter timeout
	sizeFactor float64
}

// pick returns one of the first n names of world.fill.
func (r *request) pick(n int) string { return strconv.Itoa(r.random.IntN(n)) }

func (r *request) oneIn(n int) bool { return r.random.IntN(n) == 0 }

// value returns incompressible bytes, n of them at the usual size.
func (r *request) value(n int) []byte {
	value := make([]byte, 1+int(float64(n-1)*r.sizeFactor))
	for i := range value {
		value[i] = byte(r.random.Uint32())
	}
	return value
}

func (w *world) runSteadyTraffic() {
	var event sync.WaitGroup
	if w.workload.event != nil {
		event.Go(w.workload.event)
	}
	w.sendRounds(w.pattern.load)
	event.Wait()
}

// sendRounds sends all rounds of a load, and waits for the answers.
func (w *world) sendRounds(l load) {
	var pending sync.WaitGroup
	for range l.rounds {
		w.sendRound(l, l.callers*w.scale, &pending)
	}
	pending.Wait()
}

// sendUntil sends rounds of a load until done is closed, and waits for the answers.
func (w *world) sendUntil(l load, done <-chan struct{}) {
	var pending sync.WaitGroup
	defer pending.Wait()
	for {
		select {
		case <-done:
			return
		default:
			w.sendRound(l, min(l.callers*w.scale, int(maxDeployRate*l.every.Seconds())), &pending)
		}
	}
}

func (w *world) sendRound(l load, callers int, pending *sync.WaitGroup) {
	w.rounds++
	seeds := rand.New(rand.NewPCG(w.trafficSeed, uint64(w.rounds)))
	for i := range callers {
		r := &request{id: fmt.Sprint(w.rounds, "-", i), round: w.rounds, sizeFactor: w.sizeFactor}
		r.hasty = w.hastyEvery > 0 && (w.rounds*callers+i)%w.hastyEvery == 0
		r.random = rand.New(rand.NewPCG(seeds.Uint64(), seeds.Uint64()))
		arrival := 1 + time.Duration(r.random.Int64N(int64(cmp.Or(l.within, l.every))))
		pending.Add(1)
		time.AfterFunc(arrival, func() {
			defer pending.Done()
			for range 1 + l.repeats {
				w.serve(r)
			}
		})
	}
	time.Sleep(l.every)
}

// serve runs a request at a random instance, and records its latency and its error.
func (w *world) serve(r *request) {
	w.mu.Lock()
	r.instance = w.mu.serving[r.random.IntN(len(w.mu.serving))]
	r.requests.Add(1)
	w.mu.Unlock()
	defer r.requests.Done()
	w.inFlight.Add(1)
	defer w.inFlight.Add(-1)

	timeout := w.timeout
	if r.hasty {
		timeout = w.hastyTimeout
	}
	ctx, cancel := context.WithTimeout(w.ctx, timeout)
	defer cancel()
	r.ctx = ctx
	began := time.Now()
	err := w.workload.serve(r)
	w.noteLatency(time.Since(began))
	if r.hasty && err != nil {
		w.noteHastyFailure()
		return
	}
	w.noteError(err)
}
