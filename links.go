package kvstore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// A Link is how one member reaches another. Each dials its own connections, so a pair has two links.
type Link struct {
	From, To string
	// Up is false while From has no connection to To, or takes it for dead.
	Up bool
	// RoundTrip is what the network has lately taken at best, or 0 if that was not measured.
	RoundTrip time.Duration
	// SentBytes are those of From's requests since it started, and ReceivedBytes those of the replies.
	SentBytes, ReceivedBytes uint64
}

// BrokenLinks are those of s.Links that are down although both their members answer.
func (s Status) BrokenLinks() []Link {
	return slices.DeleteFunc(slices.Clone(s.Links), func(l Link) bool {
		return l.Up || slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.ID == l.To && m.Silent })
	})
}

// linkTrouble names the first few broken links, or is empty.
func (s Status) linkTrouble() string {
	const most = 3
	var told []string
	for i, l := range s.BrokenLinks() {
		if i == most {
			told = append(told, "and more")
			break
		}
		told = append(told, fmt.Sprintf("%s does not reach %s", l.From, l.To))
	}
	return strings.Join(told, ", ")
}

// centres has a line for each data centre, with the answering node's own links to it.
func (s Status) centres() (lines string) {
	members := map[string][]string{}
	for _, m := range s.Members {
		members[m.DataCenter] = append(members[m.DataCenter], m.ID)
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		var trip time.Duration
		var bytes uint64
		for _, l := range s.Links {
			if l.From == s.NodeID && l.Up && slices.Contains(members[name], l.To) {
				trip, bytes = max(trip, l.RoundTrip), bytes+l.SentBytes+l.ReceivedBytes
			}
		}
		lines += fmt.Sprintf("data centre %q: %s", name, strings.Join(members[name], ", "))
		if trip > 0 {
			lines += fmt.Sprintf("; round trip %v, %.1f MB for the requests of %s", trip.Round(10*time.Microsecond), float64(bytes)/1e6, s.NodeID)
		}
		lines += "\n"
	}
	return lines
}
