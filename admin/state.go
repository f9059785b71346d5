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

// A consoleState is all that the console shows of the present. The page keeps the past, and makes rates
// of counters, so a node does nothing for the console while no page is open.
type consoleState struct {
	Time      int64             `json:"time"` // milliseconds since 1970, as all times of the console
	Pace      int64             `json:"pace"` // milliseconds after which to ask again
	Verdict   []finding         `json:"verdict"`
	Status    kvstore.Status    `json:"status"`
	Members   []memberView      `json:"members"` // in the order of Status.Members
	Metrics   []Metric          `json:"metrics"`
	Latencies []kvstore.Latency `json:"latencies"`
	Events    []logEvent        `json:"events"`
	ShowsKeys bool              `json:"showsKeys"`
	Module    string            `json:"module,omitempty"`
}

// pollIntervalFor is how often a page asks. All members are asked each time, so it slows down with their number.
func pollIntervalFor(members int) time.Duration {
	return max(2*time.Second, time.Duration(members)*60*time.Millisecond)
}

func (h *handler) pollInterval() time.Duration {
	if r := h.db.Ring(); r != nil {
		return pollIntervalFor(len(r.Nodes()))
	}
	return pollIntervalFor(0)
}

func (h *handler) serveState(w http.ResponseWriter, r *http.Request) {
	body, err := h.states.get(h.pollInterval()/2, func() ([]byte, error) {
		s, err := h.readState(r.Context())
		if err != nil {
			return nil, err
		}
		return json.Marshal(s)
	})
	writeEncodedJSON(w, body, err)
}

// loadGracePeriod is how long after their pace the loads still count: a frozen member delays the next ones.
const loadGracePeriod = 8 * time.Second

func (h *handler) readState(ctx context.Context) (*consoleState, error) {
	status, err := h.db.Status(wording.Kvctl.Context(ctx)) // who reads a console has a shell, not a program
	if err != nil {
		return nil, err
	}
	m := h.db.Metrics()
	now := run.Now()
	samples := h.withServiceMetrics(slices.Concat(metrics.OfCluster(&status), metrics.OfTraffic(h.db), metrics.OfNode(&m)))
	samples = slices.DeleteFunc(samples, func(m Metric) bool { return math.IsNaN(m.Value) || math.IsInf(m.Value, 0) }) // JSON has none
	members := buildMemberViews(&status, h.loads.peek(2*h.pollInterval()+loadGracePeriod))
	return &consoleState{
		Time: now.UnixMilli(), Pace: h.pollInterval().Milliseconds(), Verdict: diagnoseCluster(&status, members, samples, now),
		Status: status, Members: members, Metrics: samples, Latencies: m.Latencies, Events: eventsFromLog(bridge.MemberOf(h.db).RecentLog()),
		ShowsKeys: h.keyGuard != nil, Module: h.opts.ConsoleModule,
	}, nil
}

// loadSampleDuration is the time over which loads are measured.
const loadSampleDuration = time.Second

// serveMemberLoads measures the members for the next states. It has a path of its own because it takes
// seconds, and more with a frozen member, for which the rest of the page should not wait.
func (h *handler) serveMemberLoads(w http.ResponseWriter, r *http.Request) {
	loads, _ := h.loads.get(h.pollInterval()/2, func() ([]kvstore.Load, error) { return h.db.Loads(r.Context(), loadSampleDuration) }) // the state tells why there are none
	writeJSON(w, map[string]int{"measured": len(loads)}, nil)
}

// A cachedResult is a result that all open pages use, so that ten of them ask the members no more often
// than two. The zero value works.
type cachedResult[T any] struct {
	computeMu sync.Mutex // held while a result is made

	mu         sync.Mutex
	value      T
	err        error
	computedAt time.Time
}

// get gives a result that was made at most maxAge before the call, or makes one.
func (c *cachedResult[T]) get(maxAge time.Duration, compute func() (T, error)) (T, error) {
	oldest := run.Now().Add(-maxAge)
	c.computeMu.Lock()
	defer c.computeMu.Unlock()
	if c.computedAt.Before(oldest) {
		value, err := compute()
		c.mu.Lock()
		c.value, c.err, c.computedAt = value, err, run.Now()
		c.mu.Unlock()
	}
	return c.value, c.err
}

// peek gives the latest result, or the zero value if it is older than maxAge. It never waits.
func (c *cachedResult[T]) peek(maxAge time.Duration) (value T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if run.Since(c.computedAt) > maxAge {
		return value
	}
	return c.value
}
