package erase

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// Op starts a stage at a member, or asks for its progress. Its payload is a request, and its reply a report.
const Op replica.Op = 58

const (
	// maxJobs limits the calls that a member takes part in at a time.
	maxJobs = 8
	// abandonAfter is how long a member keeps a job whose coordinator is silent, in addition to two request timeouts.
	abandonAfter = 30 * time.Second
)

// A stageRequest tells a member which stage of a job to run. It may be repeated.
type stageRequest struct {
	Job    uint64
	Stage  int    // an index in stages
	Cutoff uint64 // 0 in the first stage
	End    bool   // cancels and forgets the job
}

// A stageReport is the state of a job's current stage at one member.
type stageReport struct {
	Finished   bool
	Done       float64
	WaitingFor string
	// Steps grows while the member works. Done alone would look like a stall while tables are rewritten a second time.
	Steps uint64
	// Failure is the text of the error that ended the stage, and Status its class.
	Failure string
	Status  replica.Status

	// The first stage sets the remaining fields.
	Stamp       uint64
	ArchiveKeep time.Duration
	SetAside    string
}

// An Eraser coordinates this node's calls of Compact, and does its part in those of all members.
type Eraser struct {
	life        *run.Lifecycle
	store       *store.Store
	cluster     *cluster.Cluster
	repair      *repair.Repair
	coord       *coord.Coordinator
	archiveKeep time.Duration
	calls       atomic.Uint64

	mu struct {
		sync.Mutex
		jobs map[uint64]*memberJob
	}
}

// New returns an Eraser and registers its request handler. archiveKeep is 0 if the node has no archive.
func New(
	life *run.Lifecycle, st *store.Store, cl *cluster.Cluster, re *repair.Repair, co *coord.Coordinator, archiveKeep time.Duration,
) *Eraser {
	e := &Eraser{life: life, store: st, cluster: cl, repair: re, coord: co, archiveKeep: archiveKeep}
	e.mu.jobs = map[uint64]*memberJob{}
	if cl.SupportsEpochFormat(4) { // A node that imitates an older release does not know the request.
		cl.HandleBroadcast(Op, e.serve)
	}
	return e
}

// A memberJob is one member's part in a call of Compact.
type memberJob struct {
	eraser *Eraser
	ctx    context.Context
	cancel context.CancelFunc

	// Eraser.mu guards the fields below.
	stage   int
	report  stageReport
	expires time.Time
	// syncedGeneration is the store's generation at the time when its replicas were synchronized, or nil before that.
	syncedGeneration *store.Generation
}

func decodeRequest(payload []byte) (q stageRequest, ok bool) {
	err := json.Unmarshal(payload, &q)
	return q, err == nil && q.Stage >= 0 && q.Stage < len(stages)
}

func (e *Eraser) serve(_ *cluster.View, payload []byte) []byte {
	r := stageReport{Status: replica.Invalid, Failure: "it does not understand the request"}
	if q, ok := decodeRequest(payload); ok {
		r = e.handleStageRequest(q)
	}
	head := e.store.ReplyHeader(replica.OK)
	body, _ := json.Marshal(r) // A report always encodes.
	return append(head.AppendHead(nil), body...)
}

// handleStageRequest starts the requested stage unless it has begun, and returns its state.
func (e *Eraser) handleStageRequest(q stageRequest) stageReport {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.mu.jobs, func(id uint64, j *memberJob) bool {
		ended := (q.End && id == q.Job) || run.Now().After(j.expires)
		if ended {
			j.cancel()
		}
		return ended
	})
	j := e.mu.jobs[q.Job]
	switch {
	case q.End:
		return stageReport{}
	case j == nil && q.Stage > 0:
		return stageReport{Status: replica.NotReady, Failure: "it has restarted or lost contact meanwhile; compact again"}
	case j == nil && len(e.mu.jobs) >= maxJobs:
		return stageReport{Status: replica.Overloaded, Failure: "too many compactions are running; wait for them to end"}
	case j == nil:
		j = &memberJob{eraser: e, stage: -1, report: stageReport{Finished: true}}
		j.ctx, j.cancel = context.WithCancel(e.life.Context())
		e.mu.jobs[q.Job] = j
	case j.syncedGeneration != nil && *j.syncedGeneration != e.store.Generation(0):
		// Recovery copies whole blocks from other owners, and those may still hold old values.
		return stageReport{Status: replica.NotReady, Failure: "it has found a damaged file; compact again when it has recovered"}
	}
	j.expires = run.Now().Add(abandonAfter + 2*e.life.MaxRequest)
	if q.Stage == j.stage+1 && j.report.Finished {
		started := e.life.Workers.Run(func() { j.runStage(q) })
		if started {
			j.stage = q.Stage
			j.report = stageReport{}
		}
	}
	if q.Stage != j.stage {
		return stageReport{WaitingFor: "a free worker"}
	}
	return j.report
}

func (j *memberJob) runStage(q stageRequest) {
	e := j.eraser
	err := e.life.RunUntilStop(j.ctx, func(context.Context) error { return stages[q.Stage].run(j, q.Cutoff) })
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case err == nil:
		j.report.Finished = true
		j.report.Done = 1
		j.report.WaitingFor = ""
	case errs.IsAny(err, errs.Closed) || e.life.Stopped():
		j.report = stageReport{Status: replica.NotReady, Failure: "it is stopping; compact again when all members are up"}
	default:
		j.report = stageReport{Status: errs.ToStatus(err), Failure: strings.TrimPrefix(err.Error(), "kvstore: ")}
	}
}

// setProgress updates the job's report. It cancels the job if the coordinator has stopped asking for reports.
func (j *memberJob) setProgress(fractionDone float64, waitingFor string) {
	j.eraser.mu.Lock()
	defer j.eraser.mu.Unlock()
	j.report.Done = fractionDone
	j.report.WaitingFor = waitingFor
	if waitingFor == "" {
		j.report.Steps++
	}
	if run.Now().After(j.expires) {
		j.cancel()
	}
}
