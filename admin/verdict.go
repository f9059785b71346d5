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

// A tone is how much something matters.
type tone string

const (
	bad  tone = "bad"  // calls fail, or are about to
	warn tone = "warn" // somebody should act
	busy tone = "busy" // it passes by itself
	good tone = "good"
)

var worstFirst = []tone{bad, warn, busy, good}

// A finding is one sentence about the cluster, and what to do about it.
type finding struct {
	Tone   tone   `json:"tone"`
	Says   string `json:"says"`
	Remedy string `json:"remedy"`
}

// expiryNotice is how long before a certificate expires the console tells of it.
const expiryNotice = 14 * 24 * time.Hour

// judge answers "is it well?". There is at least one finding, and the worst is first.
func judge(s *kvstore.Status, members []member, metrics []Metric, now time.Time) []finding {
	all := slices.Concat(judgeQuorums(s, members), judgeMembers(members), judgeLinks(s), judgeLimits(s), judgeGrants(s), judgeArchive(&s.Archive), judgeChange(s, members), judgeCertificates(metrics, now))
	if len(all) == 0 {
		return []finding{allIsWell(s, members)}
	}
	slices.SortStableFunc(all, func(a, b finding) int { return slices.Index(worstFirst, a.Tone) - slices.Index(worstFirst, b.Tone) })
	return all
}

func allIsWell(s *kvstore.Status, members []member) finding {
	if len(members) == 1 {
		return finding{good, "All is well: the only member answers.", "Each key has one copy. With three members the cluster would outlast the loss of one."}
	}
	f := finding{good, fmt.Sprintf("All is well: all %d members answer and have their data.", len(members)), "Any one member can stop, and calls go on."}
	if s.AtRisk > 0 {
		f.Remedy = "Each key has fewer than three copies, so calls at quorum fail while one of its owners is stopped."
	}
	return f
}

// judgeQuorums tells of members that are away, and of what that means for calls.
func judgeQuorums(s *kvstore.Status, members []member) []finding {
	advice := sentence(bridge.AdviceBeyondFields(s)) // The rest has findings of its own.
	if !s.Ready {
		return []finding{{bad, s.NodeID + " is not ready, and takes no calls.", cmp.Or(advice, "Its recent events tell what it waits for.")}}
	}
	away := those(members, func(m *member) bool { return m.Silent })
	silence := away.say("does not answer", "do not answer")
	bringBack := cmp.Or(advice, "Start "+away.pick("it", "them")+" again, or mend the network in between.")
	switch {
	case s.NoQuorum > 0 && len(away) > 0:
		return []finding{{bad, "Some keys have no quorum, because " + silence + ".", bringBack}}
	case s.NoQuorum > 0:
		return []finding{{bad, "Some keys have no quorum: too many of their owners lack data or take no writes.", cmp.Or(advice, "Look for disks that are full or hang.")}}
	case len(away) > 0 && s.AtRisk > 0:
		return []finding{{warn, silence + "; calls go on, but one more failure could stop them.", bringBack + " Until then, stop only members that are safe to stop."}}
	case len(away) > 0 && advice == "" && !slices.ContainsFunc(members, func(m member) bool { return m.Silent && !m.Standby }):
		return []finding{{busy, silence + "; calls go on.", "Standbys hold no data, and are dropped when they stay away."}}
	case len(away) > 0:
		return []finding{{warn, silence + "; calls go on.", bringBack}}
	case advice != "":
		return []finding{{warn, "The cluster needs your help.", advice}}
	}
	return nil
}

func judgeMembers(members []member) (all []finding) {
	if stuck := those(members, func(m *member) bool { return m.RefusesWrites }); len(stuck) > 0 {
		all = append(all, finding{warn, stuck.say("takes no writes: its disk is full, hangs or has failed.", "take no writes: their disks are full, hang or have failed."),
			"Make room on the volume; after a failure, check the disk and restart the node. Its own console tells which it is."})
	}
	if slow := those(members, func(m *member) bool { return m.SlowDisk && !m.RefusesWrites }); len(slow) > 0 {
		all = append(all, finding{warn, slow.say("is slow: its writes wait for its disk.", "are slow: their writes wait for their disks."),
			"Look for other work on that disk, or for a failing one. Calls at quorum do not wait for one slow owner."})
	}
	if slow := those(members, func(m *member) bool { return m.SlowAnswers }); len(slow) > 0 {
		all = append(all, finding{warn, slow.say("is slow: it answers much later than the others.", "are slow: they answer much later than the others."),
			"Check the CPU and memory of that machine, and the network to it."})
	}
	if short := those(members, func(m *member) bool { return m.ShortOfDisk }); len(short) > 0 {
		all = append(all, finding{warn, short.say("is running out of disk.", "are running out of disk."),
			"Enlarge the volume, delete keys, or add members. A full member refuses writes."})
	}
	return all
}

func judgeGrants(s *kvstore.Status) (all []finding) {
	if s.GrantsFault != "" {
		all = append(all, finding{warn, s.NodeID + " keeps its earlier grants, and has revoked nothing.", "Mend the new ones: " + s.GrantsFault})
	}
	if len(s.OtherGrants) > 0 {
		says := fmt.Sprintf("The grants of %s differ from those of %s.", strings.Join(s.OtherGrants, ", "), s.NodeID)
		all = append(all, finding{warn, says, "Give all members the same. Until then a token that one has revoked may work at another."})
	}
	return all
}

// archiveNotice is how far the archive may be behind before the console warns.
const archiveNotice = time.Minute

func judgeArchive(a *kvstore.ArchiveStatus) []finding {
	remedy := cmp.Or(sentence(a.Fault), "Most owners of every key, in each data centre, must run and reach the bucket.")
	switch {
	case a.Enabled && a.RestorableUntil.IsZero() && a.Fault == "":
		return []finding{{busy, "The archive cannot be restored yet.", "The members are uploading their data."}}
	case a.Behind > archiveNotice:
		return []finding{{warn, fmt.Sprintf("The archive is %v behind.", a.Behind.Round(time.Second)), remedy}}
	case a.Fault != "":
		return []finding{{warn, "The archive needs your help.", remedy}}
	}
	return nil
}

// judgeLimits leaves the indexes out: a large node is at that limit for good, and only reads more.
func judgeLimits(s *kvstore.Status) (all []finding) {
	for _, l := range s.Limits {
		if l.Resource != "indexes" {
			says := fmt.Sprintf("%s is at %.0f %% of its limit of %s.", s.NodeID, 100*float64(l.Used)/float64(l.Most), l.Resource)
			all = append(all, finding{warn, says, sentence(l.Advice)})
		}
	}
	return all
}

// judgeChange tells of data that is on its way.
func judgeChange(s *kvstore.Status, members []member) []finding {
	switch behind := those(members, func(m *member) bool { return m.Lacking > 0 && m.Tone == busy }); {
	case s.Change != nil && s.Change.Waiting != "":
		return []finding{{warn, "A change of the members is held up.", sentence(s.Change.Waiting)}}
	case s.Change != nil:
		return []finding{{busy, "The members are changing, and data is moving to its new owners.", "There is nothing to do. Calls go on meanwhile."}}
	case len(behind) > 0:
		return []finding{{busy, behind.say("is catching up on writes that it lacks.", "are catching up on writes that they lack."),
			"That ends by itself. Until then, stop only members that are safe to stop."}}
	}
	return nil
}

func judgeCertificates(metrics []Metric, now time.Time) (all []finding) {
	const renew = "Renew it. Once it has expired, no new connection can be made with it."
	for _, m := range metrics {
		if m.Name != expiryName {
			continue
		}
		end := time.Unix(int64(m.Value), 0).UTC()
		subject, day := "The "+m.Labels["use"]+" certificate", end.Format("2 January 2006 at 15:04 MST")
		if end.Before(now) {
			all = append(all, finding{bad, subject + " expired on " + day + ".", renew})
		} else if end.Sub(now) < expiryNotice {
			all = append(all, finding{warn, subject + " expires on " + day + ".", renew})
		}
	}
	return all
}

// names are those of some members.
type names []string

func those(members []member, are func(*member) bool) (ids names) {
	for i := range members {
		if are(&members[i]) {
			ids = append(ids, members[i].ID)
		}
	}
	return ids
}

func (n names) pick(one, many string) string {
	if len(n) == 1 {
		return one
	}
	return many
}

// say makes the members the subject of a sentence, and names at most three.
func (n names) say(one, many string) string {
	subject := strings.Join(n, " and ")
	if len(n) == 3 {
		subject = n[0] + ", " + n[1] + " and " + n[2]
	} else if len(n) > 3 {
		subject = fmt.Sprintf("%s, %s and %d others", n[0], n[1], len(n)-2)
	}
	return subject + " " + n.pick(one, many)
}

// plain drops the name of the package from the front of a message.
func plain(message string) string {
	return strings.TrimPrefix(strings.TrimPrefix(message, "kvstore: "), "lsm: ")
}

// sentence gives a message a full stop, and a capital unless it begins with something like a name.
func sentence(message string) string {
	if message == "" {
		return ""
	}
	message = strings.TrimSuffix(plain(message), ".") + "."
	if word, _, _ := strings.Cut(message, " "); strings.ContainsAny(word, "0123456789-_") || word == "kvctl" {
		return message
	}
	first, size := utf8.DecodeRuneInString(message)
	return string(unicode.ToUpper(first)) + message[size:]
}

func judgeLinks(s *kvstore.Status) []finding {
	broken := s.BrokenLinks()
	if len(broken) == 0 {
		return nil
	}
	says := fmt.Sprintf("%s does not reach %s, although both run.", broken[0].From, broken[0].To)
	if len(broken) > 1 {
		says += fmt.Sprintf(" In all, %d links are down.", len(broken))
	}
	return []finding{{warn, says, "If that lasts, check the routes and firewalls between them. Until then, stop only members that are safe to stop."}}
}
