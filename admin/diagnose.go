package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
)

// A severity ranks how urgent a finding is.
type severity string

const (
	severityError     severity = "bad"  // calls are failing, or are about to fail
	severityWarning   severity = "warn" // an operator should act
	severityTransient severity = "busy" // the condition resolves itself
	severityOK        severity = "good"
)

var worstFirst = []severity{severityError, severityWarning, severityTransient, severityOK}

// A finding is one sentence about the cluster, and what to do about it.
type finding struct {
	Severity severity `json:"tone"`
	Summary  string   `json:"says"`
	Remedy   string   `json:"remedy"`
}

// The console warns about a certificate that expires within certExpiryWarningPeriod.
const certExpiryWarningPeriod = 14 * 24 * time.Hour

// diagnoseCluster returns at least one finding about the cluster's health, with the most severe first.
func diagnoseCluster(s *kvstore.Status, members []memberView, metrics []Metric, now time.Time) []finding {
	all := slices.Concat(
		diagnoseQuorums(s, members),
		diagnoseMembers(members),
		diagnoseLinks(s),
		diagnoseResourceLimits(s),
		diagnoseGrants(s),
		diagnoseArchive(&s.Archive),
		diagnoseDataMovement(s, members),
		diagnoseCertificates(metrics, now),
	)
	if len(all) == 0 {
		return []finding{healthyFinding(s, members)}
	}
	slices.SortStableFunc(all, func(a, b finding) int {
		return slices.Index(worstFirst, a.Severity) - slices.Index(worstFirst, b.Severity)
	})
	return all
}

func healthyFinding(s *kvstore.Status, members []memberView) finding {
	if len(members) == 1 {
		return finding{severityOK, "All is well: the only member answers.",
			"Each key has one replica. With three members the cluster would survive the loss of one."}
	}
	f := finding{severityOK, fmt.Sprintf("All is well: all %d members answer and have their data.", len(members)),
		"Any one member can stop, and the cluster stays available."}
	if s.AtRisk > 0 {
		f.Remedy = "Each key has fewer than three replicas, so calls at quorum fail while one of its owners is stopped."
	}
	return f
}

// diagnoseQuorums reports unreachable members and their effect on quorums.
func diagnoseQuorums(s *kvstore.Status, members []memberView) []finding {
	// Leave out the parts of Status.Advice that the other diagnose functions already report.
	advice := toSentence(bridge.AdviceBeyondFields(s))
	if !s.Ready {
		return []finding{{severityError, s.NodeID + " is not ready, and rejects calls.",
			cmp.Or(advice, "Its recent events show what it waits for.")}}
	}
	away := selectMembers(members, func(m *memberView) bool { return m.Silent })
	silence := away.formatSentence("does not answer", "do not answer")
	bringBack := cmp.Or(advice, "Start "+away.singularOrPlural("it", "them")+" again, or fix the network in between.")
	switch {
	case s.NoQuorum > 0 && len(away) > 0:
		return []finding{{severityError, "Some keys have no quorum, because " + silence + ".", bringBack}}
	case s.NoQuorum > 0:
		return []finding{{severityError, "Some keys have no quorum: too many of their owners are missing data or reject writes.",
			cmp.Or(advice, "Look for disks that are full or hang.")}}
	case len(away) > 0 && s.AtRisk > 0:
		return []finding{{severityWarning, silence + "; the cluster is available, but one more failure could cause an outage.",
			bringBack + " Until then, stop only members that are safe to stop."}}
	case len(away) > 0 && advice == "" && !slices.ContainsFunc(members, func(m memberView) bool { return m.Silent && !m.Standby }):
		return []finding{{severityTransient, silence + "; the cluster is available.", "Standbys hold no data, and are removed automatically if they stay down."}}
	case len(away) > 0:
		return []finding{{severityWarning, silence + "; the cluster is available.", bringBack}}
	case advice != "":
		return []finding{{severityWarning, "The cluster needs attention.", advice}}
	}
	return nil
}

func diagnoseMembers(members []memberView) (all []finding) {
	if stuck := selectMembers(members, func(m *memberView) bool { return m.RefusesWrites }); len(stuck) > 0 {
		all = append(all, finding{severityWarning,
			stuck.formatSentence("rejects writes: its disk is full, hangs or has failed.", "reject writes: their disks are full, hang or have failed."),
			"Free up space on the volume; after a failure, check the disk and restart the node. Its own console shows which it is."})
	}
	if slow := selectMembers(members, func(m *memberView) bool { return m.SlowDisk && !m.RefusesWrites }); len(slow) > 0 {
		all = append(all, finding{severityWarning,
			slow.formatSentence("is slow: its writes wait for its disk.", "are slow: their writes wait for their disks."),
			"Check whether that disk is overloaded or failing. Calls at quorum do not wait for one slow owner."})
	}
	if slow := selectMembers(members, func(m *memberView) bool { return m.SlowAnswers }); len(slow) > 0 {
		all = append(all, finding{severityWarning,
			slow.formatSentence("is slow: it answers much later than the others.", "are slow: they answer much later than the others."),
			"Check the CPU and memory of that machine, and the network to it."})
	}
	if short := selectMembers(members, func(m *memberView) bool { return m.ShortOfDisk }); len(short) > 0 {
		all = append(all, finding{severityWarning, short.formatSentence("is running out of disk space.", "are running out of disk space."),
			"Enlarge the volume, delete keys, or add members. A full member refuses writes."})
	}
	return all
}

func diagnoseGrants(s *kvstore.Status) (all []finding) {
	if s.GrantsFault != "" {
		all = append(all, finding{severityWarning, s.NodeID + " keeps its earlier grants, and has revoked nothing.",
			"Fix the new ones: " + s.GrantsFault})
	}
	if len(s.OtherGrants) > 0 {
		says := fmt.Sprintf("The grants of %s differ from those of %s.", strings.Join(s.OtherGrants, ", "), s.NodeID)
		all = append(all, finding{severityWarning, says,
			"Give all members the same grants. Until then, a token revoked at one member may work at another."})
	}
	return all
}

// archiveLagWarningThreshold is how far the continuous backup may lag behind the cluster before the console warns.
const archiveLagWarningThreshold = time.Minute

func diagnoseArchive(a *kvstore.ArchiveStatus) []finding {
	remedy := cmp.Or(toSentence(a.Fault), toSentence(a.Stall),
		"Most owners of every key, in each data centre, must run and reach the bucket.")
	switch {
	case a.Enabled && a.RestorableUntil.IsZero() && a.Fault == "" && a.Stall == "":
		return []finding{{severityTransient, "The archive cannot be restored yet.", "The members are uploading their data."}}
	case a.Behind > archiveLagWarningThreshold:
		return []finding{{severityWarning, fmt.Sprintf("The archive is %v behind.", a.Behind.Round(time.Second)), remedy}}
	case a.Fault != "":
		return []finding{{severityWarning, "The archive needs attention.", remedy}}
	}
	return nil
}

// diagnoseResourceLimits reports resources that are near their limit. It skips the memory for table indexes. A large node
// always uses all of that memory, and the only effect is more disk reads.
func diagnoseResourceLimits(s *kvstore.Status) (all []finding) {
	for _, l := range s.Limits {
		if l.Resource != "indexes" {
			says := fmt.Sprintf("%s is at %.0f %% of its limit of %s.", s.NodeID, 100*float64(l.Used)/float64(l.Most), l.Resource)
			all = append(all, finding{severityWarning, says, toSentence(l.Advice)})
		}
	}
	return all
}

// diagnoseDataMovement reports a membership change in progress, or members that are catching up.
func diagnoseDataMovement(s *kvstore.Status, members []memberView) []finding {
	switch behind := selectMembers(members, func(m *memberView) bool { return m.Lacking > 0 && m.Severity == severityTransient }); {
	case s.Change != nil && s.Change.Waiting != "":
		return []finding{{severityWarning, "A membership change is blocked.", toSentence(s.Change.Waiting)}}
	case s.Change != nil:
		return []finding{{severityTransient, "The cluster is rebalancing: data is moving to its new owners.",
			"No action is needed. The cluster stays available."}}
	case len(behind) > 0:
		return []finding{{severityTransient,
			behind.formatSentence("is catching up on missed writes.", "are catching up on missed writes."),
			"No action is needed. Until that is done, stop only members that are safe to stop."}}
	}
	return nil
}

func diagnoseCertificates(metrics []Metric, now time.Time) (all []finding) {
	const renew = "Renew it. Once it has expired, no new connection can be made with it."
	for _, m := range metrics {
		if m.Name != certExpiryMetricName {
			continue
		}
		end := time.Unix(int64(m.Value), 0).UTC()
		subject := "The " + m.Labels["use"] + " certificate"
		day := end.Format("2 January 2006 at 15:04 MST")
		if end.Before(now) {
			all = append(all, finding{severityError, subject + " expired on " + day + ".", renew})
		} else if end.Sub(now) < certExpiryWarningPeriod {
			all = append(all, finding{severityWarning, subject + " expires on " + day + ".", renew})
		}
	}
	return all
}

// memberIDs is a list of members to mention in a message.
type memberIDs []string

func selectMembers(members []memberView, match func(*memberView) bool) (ids memberIDs) {
	for i := range members {
		if match(&members[i]) {
			ids = append(ids, members[i].ID)
		}
	}
	return ids
}

func (n memberIDs) singularOrPlural(singular, plural string) string {
	if len(n) == 1 {
		return singular
	}
	return plural
}

// formatSentence returns a sentence about the members, such as "a is slow" or "a and b are slow". The arguments are
// the two forms of the text after the names. At most three members are named.
func (n memberIDs) formatSentence(singularVerbPhrase, pluralVerbPhrase string) string {
	subject := strings.Join(n, " and ")
	if len(n) == 3 {
		subject = n[0] + ", " + n[1] + " and " + n[2]
	} else if len(n) > 3 {
		subject = fmt.Sprintf("%s, %s and %d others", n[0], n[1], len(n)-2)
	}
	return subject + " " + n.singularOrPlural(singularVerbPhrase, pluralVerbPhrase)
}

// trimPackagePrefix removes a leading "kvstore: " or "lsm: " from a message.
func trimPackagePrefix(message string) string {
	return strings.TrimPrefix(strings.TrimPrefix(message, "kvstore: "), "lsm: ")
}

// toSentence ends message with a period, and capitalizes it unless the first word looks like an identifier.
func toSentence(message string) string {
	if message == "" {
		return ""
	}
	message = strings.TrimSuffix(trimPackagePrefix(message), ".") + "."
	if word, _, _ := strings.Cut(message, " "); strings.ContainsAny(word, "0123456789-_") || word == "kvctl" {
		return message
	}
	first, size := utf8.DecodeRuneInString(message)
	return string(unicode.ToUpper(first)) + message[size:]
}

func diagnoseLinks(s *kvstore.Status) []finding {
	broken := s.BrokenLinks()
	if len(broken) == 0 {
		return nil
	}
	says := fmt.Sprintf("%s does not reach %s, although both run.", broken[0].From, broken[0].To)
	if len(broken) > 1 {
		says += fmt.Sprintf(" In all, %d links are down.", len(broken))
	}
	return []finding{{severityWarning, says,
		"If that lasts, check the routes and firewalls between them. Until then, stop only members that are safe to stop."}}
}
