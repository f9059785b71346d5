package kvstore

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/settings"
	"example.com/kvstore/internal/wording"
)

// Status.Advice is the one list of what a node knows to be wrong. The console's verdict and the metric behind the
// alert KvstoreNeedsHelp are made from it. The log is for events, and nobody may be reading it.

func init() {
	settings.GiveDoubts = func(options any, d *settings.Doubts) { options.(*Options).doubts = d }
	wording.AdviceBeyondFields = func(status any) string { return status.(*Status).adviceBeyondFields() }
}

// also stands between two findings.
const also = ". Also, "

// advise gives the Advice of s, whose other fields are set. The present trouble comes first, and may be nil.
func (db *DB) advise(ctx context.Context, s *Status, trouble error) string {
	var all []string
	for _, fault := range slices.Concat([]error{trouble}, db.cluster.Faults(), db.move.Faults(), db.limits.Faults()) {
		if fault != nil {
			all = append(all, adviceFor(ctx, fault))
		}
	}
	return strings.Join(slices.Concat(all, db.opts.unknownVariables, db.opts.doubts.All(), s.findingsInFields()), also)
}

func adviceFor(ctx context.Context, err error) string {
	return strings.TrimPrefix(wording.For(ctx).Tell(err), "kvstore: ")
}

// findingsInFields are those that have a field of their own. The indexes are left out: a large node is at that
// limit for good, and only reads more.
func (s Status) findingsInFields() []string {
	all := s.warnings()
	for _, l := range s.Limits {
		if l.Resource != "indexes" {
			all = append(all, s.nearLimit(l))
		}
	}
	if s.Archive.Fault != "" {
		all = append(all, "the archive is in trouble: "+s.Archive.Fault)
	}
	return all
}

// adviceBeyondFields is the Advice without findingsInFields, for those who show the fields in a way of their own.
func (s Status) adviceBeyondFields() string {
	return strings.TrimSuffix(strings.TrimSuffix(s.Advice, strings.Join(s.findingsInFields(), also)), also)
}

func (s Status) nearLimit(l Limit) string { return fmt.Sprintf("%s is near a limit: %v", s.NodeID, l) }

// warnings are the findings about grants, links and disks.
func (s Status) warnings() (all []string) {
	if s.GrantsFault != "" {
		all = append(all, fmt.Sprintf("%s keeps its earlier grants, and has revoked nothing: %s", s.NodeID, s.GrantsFault))
	}
	if len(s.OtherGrants) > 0 {
		all = append(all, fmt.Sprintf("the grants of %s differ from those of %s; give all members the same", strings.Join(s.OtherGrants, ", "), s.NodeID))
	}
	if trouble := s.linkTrouble(); trouble != "" {
		all = append(all, trouble+"; if that lasts, check the routes and firewalls between them")
	}
	for _, m := range s.Members {
		if m.RefusesWrites {
			all = append(all, m.ID+" takes no writes; make room on its volume, or check its disk and restart it")
		}
	}
	return all
}
