package kvstore

import (
	"fmt"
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
