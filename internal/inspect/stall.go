package inspect

import (
	"fmt"

	"example.com/kvstore/internal/base/condition"
)

// stallReportName is the name of the problem that a stall report explains. Version 0.8.0 lists the report under it.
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

// IsStallReport reports whether c is a member's own word that its disk is slow rather than full.
func IsStallReport(c condition.Condition) bool {
	return c.Name == stallReportName && (c.Source == condition.Own || c.Source == condition.Relayed)
}

// StalledDiskAdvice returns the advice for a member whose disk is too slow for writes to meet their deadline.
func StalledDiskAdvice(memberID string) error {
	return fmt.Errorf("%s takes no writes, because its disk hangs or is very slow; check whether that disk is failing or overloaded", memberID)
}
