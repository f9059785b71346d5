package inspect

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/replica"
)

// loadTimeout is how long a member may take to report its counters. It is generous because the load of slow members
// matters most.
const loadTimeout = 2 * time.Second

// millicoresPerCore converts cores to millicores. CPU usage and limits are sent in millicores, because a limit may
// be a fraction of a core.
const millicoresPerCore = 1000

var errRestarted = fmt.Errorf("%w: it has only just started or joined", errs.NotReady)

// MetricSources supplies the measurements that an Inspector cannot take itself.
type MetricSources struct {
	Calls     func() uint64
	FreeBytes func() (int64, error)
	HotKeys   *activity.HotKeys
	SlowLog   *activity.SlowLog
	Failures  *activity.FailureWindow
	SlowShare *activity.SlowShare
	// NoCPU disables measuring CPU time, for runs that must be deterministic.
	NoCPU bool
}

// A MemberLoad describes how busy a member is. The fields are documented in kvstore.Load.
type MemberLoad struct {
	ID                   string
	Calls, Bytes, CPU    float64
	QueueDelay           time.Duration
	UsedBytes, FreeBytes int64
	Err                  error
	RoundTrip            time.Duration
}

// encodeLoadCounters answers a request for this node's load with its counters of calls, bytes, CPU time and disk space.
func (in *Inspector) encodeLoadCounters(*cluster.View, []byte) []byte {
	engine := in.store.Engine().Metrics()
	network := in.cluster.Metrics()
	p := replica.LoadReply{Reply: in.store.ReplyHeader(replica.OK), Usage: replica.Usage{
		Start: in.started.UnixNano(), Uptime: time.Since(in.started),
		Calls: int64(in.gauges.Calls()), Bytes: int64(engine.LogBytes + network.BytesIn + network.BytesOut),
		Delay: in.store.Throttle.RecentWALLatency(), UsedBytes: int64(engine.HotBytes) + engine.MemtableBytes, FreeBytes: -1,
	}}
	if !in.gauges.NoCPU {
		if used, known := run.CPUTime(); known {
			p.CPU = used * millicoresPerCore
			p.Cores = int64(math.Ceil(run.AvailableCores() * millicoresPerCore))
		}
	}
	if free, err := in.gauges.FreeBytes(); err == nil && free < math.MaxInt64 {
		p.FreeBytes = free
	}
	return p.Append(nil)
}

// MeasureLoads computes each member's load from two samples of the member's counters, taken sampleInterval apart.
// The samples are kept only by this call, so members need no extra state and concurrent calls do not interfere.
func (in *Inspector) MeasureLoads(ctx context.Context, sampleInterval time.Duration) ([]MemberLoad, error) {
	first := in.cluster.View()
	if first == nil || first.Self < 0 {
		return nil, in.cluster.NotReadyError()
	}
	before := in.pollLoadCounters(ctx, first)
	if err := run.Pause(ctx, sampleInterval); err != nil {
		return nil, err
	}
	v := in.cluster.View()
	loads := make([]MemberLoad, len(v.Nodes))
	for i, after := range in.pollLoadCounters(ctx, v) {
		loads[i].Err = errRestarted
		if j := first.Ring.Index(v.Nodes[i].ID); j >= 0 {
			loads[i] = loadBetweenSamples(before[j], after)
		}
		loads[i].ID = v.Nodes[i].ID
	}
	if err := run.TranslateContextErr(ctx); err != nil {
		return nil, err
	}
	return loads, nil
}

func (in *Inspector) pollLoadCounters(ctx context.Context, v *cluster.View) []cluster.Answer {
	own := make(chan cluster.Answer, 1)
	// Read this node's counters on a worker goroutine, because querying the free space of a hung disk would block.
	if !in.life.Workers.TryGo(func() { own <- cluster.Answer{Body: in.encodeLoadCounters(v, nil)} }) {
		own <- cluster.Answer{Err: errs.Overloaded}
	}
	return in.cluster.AskAll(v, replica.OpLoad, []byte{'*'}, own, time.Now().Add(loadTimeout))(ctx)
}

func loadBetweenSamples(before, after cluster.Answer) MemberLoad {
	a, errBefore := cluster.DecodeAnswer(before, replica.DecodeLoadReply)
	b, errAfter := cluster.DecodeAnswer(after, replica.DecodeLoadReply)
	if err := cmp.Or(errAfter, errBefore); err != nil {
		return MemberLoad{Err: err}
	}
	seconds := (b.Uptime - a.Uptime).Seconds()
	if a.Start != b.Start || seconds <= 0 {
		return MemberLoad{Err: errRestarted}
	}
	l := MemberLoad{Calls: float64(b.Calls-a.Calls) / seconds, Bytes: float64(b.Bytes-a.Bytes) / seconds, CPU: -1,
		QueueDelay: b.Delay, UsedBytes: b.UsedBytes, FreeBytes: b.FreeBytes, RoundTrip: min(before.Took, after.Took)}
	if a.Cores > 0 && b.Cores > 0 {
		l.CPU = min((b.CPU-a.CPU).Seconds()/seconds/float64(b.Cores), 1)
	}
	return l
}
