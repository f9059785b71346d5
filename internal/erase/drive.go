package erase

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
)

const (
	// The interval between polls doubles from minPollInterval to maxPollInterval, so that short stages end quickly.
	minPollInterval = 20 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
	// maxSilence is how long a member may fail to answer. It covers a lost message or a reconnection.
	maxSilence = 3 * time.Second
	// maxStall is how long a member may make no progress, in addition to two request timeouts.
	maxStall = 5 * time.Minute
	// maxMoveWait is how long a call waits for rebalancing to end before it begins.
	maxMoveWait = 10 * time.Second
)

// Progress has the fields of kvstore.CompactProgress.
type Progress struct {
	Stage      string
	Done       float64
	Node       string
	WaitingFor string
}

// Result has the fields of kvstore.CompactResult.
type Result struct {
	Began       time.Time
	Members     []string
	ArchiveKeep time.Duration
	SetAside    map[string]string
}

// A compactCoordinator is the coordinator's state of one Compact.
type compactCoordinator struct {
	eraser   *Eraser
	view     *cluster.View // the members when the call began
	request  stageRequest
	progress func(Progress)
}

// A memberState is what the coordinator knows of one member during a stage.
type memberState struct {
	report      stageReport
	changedAt   time.Time // when the report last changed
	silentSince time.Time // zero if the last request was answered
}

// Run takes all members through all stages. It calls progress on the caller's goroutine, and Close does not wait for
// that function.
func (e *Eraser) Run(ctx context.Context, progress func(Progress)) (Result, error) {
	result := Result{Began: e.life.Clock()}
	c := &compactCoordinator{eraser: e, progress: progress}
	if err := e.life.RunUntilStop(ctx, c.awaitStableMembership); err != nil {
		return Result{}, err
	}
	c.request.Job = run.MixBits(e.store.Self.Actor + e.calls.Add(1))
	defer c.releaseJobs(ctx)
	members, err := c.runStage(ctx)
	if err != nil {
		return Result{}, err
	}
	result.SetAside = map[string]string{}
	for i, m := range members {
		id := c.view.Nodes[i].ID
		c.request.Cutoff = max(c.request.Cutoff, m.report.Stamp)
		result.Members = append(result.Members, id)
		result.ArchiveKeep = max(result.ArchiveKeep, m.report.ArchiveKeep)
		if m.report.SetAside != "" {
			result.SetAside[id] = m.report.SetAside
		}
	}
	for c.request.Stage < len(stages)-1 {
		c.request.Stage++
		if _, err := c.runStage(ctx); err != nil {
			return Result{}, err
		}
	}
	return result, nil
}

// awaitStableMembership sets c.view to a view in which no data moves.
func (c *compactCoordinator) awaitStableMembership(ctx context.Context) (err error) {
	for began := run.Now(); run.Since(began) < maxMoveWait; {
		c.view, err = c.eraser.cluster.ServingView()
		if err != nil || c.view.InMove.Len() == 0 {
			return cmp.Or(err, run.ContextErr(ctx))
		}
		if err := run.Pause(ctx, maxPollInterval); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: data is moving between members; compact when that has ended", errs.NotReady)
}

// runStage polls the members until all have finished the current stage.
func (c *compactCoordinator) runStage(ctx context.Context) ([]memberState, error) {
	members := make([]memberState, len(c.view.Nodes))
	for interval := minPollInterval; ; interval = min(2*interval, maxPollInterval) {
		err := c.eraser.life.RunUntilStop(ctx, func(ctx context.Context) error {
			if err := run.Pause(ctx, interval+c.eraser.store.Self.Jitter()); err != nil {
				return err
			}
			return c.pollMembers(ctx, members)
		})
		if err != nil {
			return nil, err
		}
		p := Progress{Stage: stages[c.request.Stage].name, Done: 1}
		for i, m := range members {
			finished := m.report.Finished && m.silentSince.IsZero()
			if !finished && (p.Node == "" || m.report.Done < p.Done) {
				p.Node = c.view.Nodes[i].ID
				p.Done = m.report.Done
				p.WaitingFor = m.report.WaitingFor
			}
		}
		c.progress(p)
		if p.Node == "" {
			return members, nil
		}
	}
}

// pollMembers asks each member for its report once.
func (c *compactCoordinator) pollMembers(ctx context.Context, members []memberState) error {
	v := c.eraser.cluster.View()
	if !hasSamePlacement(c.view, v) {
		return fmt.Errorf("%w: the members have changed meanwhile; compact again", errs.NotReady)
	}
	answers := c.broadcastRequest(v)(ctx)
	if err := run.ContextErr(ctx); err != nil {
		return err
	}
	for i, a := range answers {
		if err := c.recordMemberReply(&members[i], v.Nodes[i].ID, a); err != nil {
			return err
		}
	}
	return nil
}

// hasSamePlacement reports whether no member has come or gone, and no partition has moved, between two views. A moving
// partition could carry old values to a member that has already rewritten its files.
func hasSamePlacement(before, now *cluster.View) bool {
	if before.Number == now.Number {
		return true
	}
	changed := now.Ring.Select(func(p int) bool { return now.Ring.Changed(p) > before.Number })
	sameMembers := slices.EqualFunc(before.Nodes, now.Nodes, func(a, b cluster.Node) bool { return a.UID == b.UID })
	return sameMembers && changed.Len() == 0 && now.InMove.Len() == 0
}

// broadcastRequest sends the current request to all members. The returned function waits for the answers.
func (c *compactCoordinator) broadcastRequest(v *cluster.View) func(context.Context) []cluster.Answer {
	e := c.eraser
	payload, _ := json.Marshal(c.request) // A request always encodes.
	own := make(chan cluster.Answer, 1)
	own <- cluster.Answer{Body: e.serve(v, payload)}
	return e.cluster.AskAll(v, Op, payload, own, run.Now().Add(e.life.MaxRequest))
}

// releaseJobs tells the members to stop and forget the job. A member that misses the request does so after abandonAfter.
func (c *compactCoordinator) releaseJobs(ctx context.Context) {
	c.request.End = true
	_ = c.eraser.life.RunUntilStop(ctx, func(context.Context) error {
		c.broadcastRequest(c.eraser.cluster.View())
		return nil
	})
}

func decodeReport(body []byte) (r stageReport, err error) {
	_, payload, err := replica.CutReply(body)
	if err == nil {
		err = json.Unmarshal(payload, &r)
	}
	return r, err
}

// recordMemberReply updates the state of the member id, and returns an error if the call must fail.
func (c *compactCoordinator) recordMemberReply(m *memberState, memberID string, a cluster.Answer) error {
	r, err := cluster.Decode(a, decodeReport)
	switch {
	case err == errs.Older:
		return fmt.Errorf("%w: member %s runs an older release, which cannot compact; upgrade it first", errs.NotReady, memberID)
	case err != nil:
		if m.silentSince.IsZero() {
			m.silentSince = run.Now()
		}
		if run.Since(m.silentSince) < maxSilence {
			return nil
		}
		return fmt.Errorf("%w: member %s is unreachable (%v), and may still hold deleted data; "+
			"start it or remove it, and compact again", errs.Unavailable, memberID, err)
	case r.Failure != "":
		class := errs.FromStatus(r.Status)
		if !errs.IsAny(class, errs.NoSpace, errs.ReadOnly, errs.ClockSkew, errs.Overloaded) {
			class = errs.NotReady
		}
		return fmt.Errorf("%w: member %s has not finished %s: %s", class, memberID, stages[c.request.Stage].name, r.Failure)
	}
	m.silentSince = time.Time{}
	if r != m.report || m.changedAt.IsZero() {
		m.report = r
		m.changedAt = run.Now()
	}
	if stalled := run.Since(m.changedAt); !r.Finished && stalled > maxStall+2*c.eraser.life.MaxRequest {
		return wording.Errorf("%w: member %s has waited %v for %s; check {Status|'kvctl status'}, and compact again",
			errs.NotReady, memberID, stalled.Round(time.Second), cmp.Or(r.WaitingFor, "its disk"))
	}
	return nil
}
