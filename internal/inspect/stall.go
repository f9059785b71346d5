package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/monitor/condition"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// stallReportName is the name of the problem that a stall report explains.
const stallReportName = "no-writes"

// stallReports returns a report if this node counts as refusing writes only because its disk is slow. The status
// reply has no field for the cause, and a disk that hangs stops gossip, so the report is relayed as an own problem.
func (in *Inspector) stallReports() []condition.Condition {
	if !in.isWALStalled() || in.isDiskFullOrFailed() {
		return nil
	}
	report := condition.NewUnlogged(stallReportName, "the disk of this node hangs or is very slow", StalledDiskAdvice(in.store.Self.ID))
	return []condition.Condition{report.WithUrgency(condition.Listed)}
}

// stalledServicePrefix, followed by a member's ID, is the name of a service that the member looks up to say that its disk
// hangs. It cannot be asked, because the others count it as dead once its gossip has stopped.
const stalledServicePrefix = "kvstore/stalled/"

// announceStall tells the other members if this node's disk hangs.
func (in *Inspector) announceStall(v *cluster.View) {
	if in.stallReports() != nil {
		in.cluster.AskAll(v, replica.OpService, []byte(stalledServicePrefix+in.store.Self.ID), nil, time.Now().Add(serviceTimeout))
	}
}

// IsDiskStalled reports whether the member's disk hangs. Another member must have said so at one of its last checks.
func (in *Inspector) IsDiskStalled(memberID string) bool {
	if memberID == in.store.Self.ID {
		return in.stallReports() != nil
	}
	at, ok := in.stallHeardAt.Load(memberID)
	return ok && time.Since(at.(time.Time)) < 3*statusCheckInterval
}

// explainSilence marks a member that has not replied as stalled, if it has said so at one of its last checks.
func (in *Inspector) explainSilence(status *MemberStatus, memberID string) {
	if status.IsUnresponsive() && in.IsDiskStalled(memberID) {
		status.stalled = true
		status.Problems = []condition.Condition{{Name: stallReportName, Member: memberID, Source: condition.Relayed,
			Advice: StalledDiskAdvice(memberID)}}
	}
}

const (
	// refusalSummary ends the summary of every report of a disk error, and tells it from one of a stall.
	refusalSummary = "its disk refuses writes"
	// faultSummary is for an error that more space would not end.
	faultSummary = "it has space, but " + refusalSummary
)

// refusalReports returns the error for which this node refuses writes. It is relayed like a stall report.
func (in *Inspector) refusalReports() []condition.Condition {
	cause := in.WriteError()
	if cause == nil || !in.isDiskFullOrFailed() {
		return nil
	}
	summary := refusalSummary
	if !errors.Is(cause, lsm.ErrNoSpace) && !in.store.RecentlyRanOutOfSpace() {
		summary = faultSummary
	}
	return []condition.Condition{condition.NewUnlogged(stallReportName, summary, cause).WithUrgency(condition.Listed)}
}

// WriteError returns the latest error of this node's disk that has prevented a write, or nil.
func (in *Inspector) WriteError() error {
	r := in.store.Disk.Report()
	return cmp.Or(r.Failure, r.Retrying, r.Shortage)
}

// A diskFault is a member's reason to refuse writes although it has space.
type diskFault struct{ error }

func (f diskFault) Unwrap() error { return f.error }

// remedyForRefusedWrites returns the remedy for the members that refuse writes. It names the cause if there is only one
// such member, and its problem in known shows that space is not the cause.
func remedyForRefusedWrites(memberIDs []string, known []condition.Condition) string {
	for _, c := range conditionsNamed(stallReportName, known) {
		if cause, ok := errors.AsType[diskFault](c.Advice); ok && len(memberIDs) == 1 {
			return fmt.Sprintf("fix the cause at %s: %v", c.Member, cause)
		}
	}
	return "check for a full or failing disk at " + listMembers(memberIDs)
}

// RefineAdvice merges a member's own report into the advice of its problem "no-writes".
func RefineAdvice(problem, report condition.Condition) error {
	if strings.HasSuffix(report.Summary, faultSummary) {
		return fmt.Errorf("%s takes no writes. The cause: %w. If that suggests no fix, check its disk. "+
			"Its log says whether it needs a restart", problem.Member, diskFault{report.Advice})
	}
	if strings.HasSuffix(report.Summary, refusalSummary) {
		return fmt.Errorf("%w. The cause: %w", problem.Advice, report.Advice)
	}
	return StalledDiskAdvice(problem.Member)
}

// IsStallReport reports whether c is a member's own word on why it takes no writes.
func IsStallReport(c condition.Condition) bool {
	return c.Name == stallReportName && (c.Source == condition.Own || c.Source == condition.Relayed)
}

// StalledDiskAdvice returns the advice for a member whose disk is too slow for writes to meet their deadline.
func StalledDiskAdvice(memberID string) error {
	return fmt.Errorf("%s takes no writes, because its disk hangs or is very slow; check whether that disk is failing or overloaded", memberID)
}
