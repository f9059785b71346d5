package admin

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/web/metrics"
	"example.com/kvstore/internal/wording"
)

// A state is all that the console shows of the present. The page keeps the past, and makes rates
// of counters, so a node does nothing for the console while no page is open.
type state struct {
	Time      int64             `json:"time"` // milliseconds since 1970, as all times of the console
	Pace      int64             `json:"pace"` // milliseconds after which to ask again
	Verdict   []finding         `json:"verdict"`
	Status    kvstore.Status    `json:"status"`
	Members   []member          `json:"members"` // in the order of Status.Members
	Metrics   []Metric          `json:"metrics"`
	Latencies []kvstore.Latency `json:"latencies"`
	Events    []event           `json:"events"`
	ShowsKeys bool              `json:"showsKeys"`
	Module    string            `json:"module,omitempty"`
}

// pace is how often a page asks. All members are asked each time, so it slows down with their number.
func pace(members int) time.Duration {
	return max(2*time.Second, time.Duration(members)*60*time.Millisecond)
}

func (h *handler) pace() time.Duration {
	if r := h.db.Ring(); r != nil {
		return pace(len(r.Nodes()))
	}
	return pace(0)
}

func (h *handler) state(w http.ResponseWriter, r *http.Request) {
	body, err := h.states.get(h.pace()/2, func() ([]byte, error) {
		s, err := h.readState(r.Context())
		if err != nil {
			return nil, err
		}
		return json.Marshal(s)
	})
	answerJSON(w, body, err)
}

// loadsLast is how long after their pace the loads still count: a frozen member delays the next ones.
const loadsLast = 8 * time.Second

func (h *handler) readState(ctx context.Context) (*state, error) {
	status, err := h.db.Status(wording.Kvctl.Context(ctx)) // who reads a console has a shell, not a program
	if err != nil {
		return nil, err
	}
	m := h.db.Metrics()
	now := run.Now()
	samples := h.withServiceMetrics(slices.Concat(metrics.OfCluster(&status), metrics.OfTraffic(h.db), metrics.OfNode(&m)))
	samples = slices.DeleteFunc(samples, func(m Metric) bool { return math.IsNaN(m.Value) || math.IsInf(m.Value, 0) }) // JSON has none
	members := membersOf(&status, h.loads.peek(2*h.pace()+loadsLast))
	return &state{
		Time: now.UnixMilli(), Pace: h.pace().Milliseconds(), Verdict: judge(&status, members, samples, now),
		Status: status, Members: members, Metrics: samples, Latencies: m.Latencies, Events: eventsOf(bridge.MemberOf(h.db).RecentLog()),
		ShowsKeys: h.keyGuard != nil, Module: h.opts.ConsoleModule,
	}, nil
}

// loadTime is the time over which loads are measured.
const loadTime = time.Second

// memberLoads measures the members for the next states. It has a path of its own because it takes
// seconds, and more with a frozen member, for which the rest of the page should not wait.
func (h *handler) memberLoads(w http.ResponseWriter, r *http.Request) {
	loads, _ := h.loads.get(h.pace()/2, func() ([]kvstore.Load, error) { return h.db.Loads(r.Context(), loadTime) }) // the state tells why there are none
	answer(w, map[string]int{"measured": len(loads)}, nil)
}

// A shared is a result that all open pages use, so that ten of them ask the members no more often
// than two. The zero value works.
type shared[T any] struct {
	making sync.Mutex // held while a result is made

	mu    sync.Mutex
	value T
	err   error
	made  time.Time
}

// get gives a result that was made at most maxAge before the call, or makes one.
func (s *shared[T]) get(maxAge time.Duration, make func() (T, error)) (T, error) {
	oldest := run.Now().Add(-maxAge)
	s.making.Lock()
	defer s.making.Unlock()
	if s.made.Before(oldest) {
		value, err := make()
		s.mu.Lock()
		s.value, s.err, s.made = value, err, run.Now()
		s.mu.Unlock()
	}
	return s.value, s.err
}

// peek gives the latest result, or the zero value if it is older than maxAge. It never waits.
func (s *shared[T]) peek(maxAge time.Duration) (value T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if run.Since(s.made) > maxAge {
		return value
	}
	return s.value
}
