package fleet

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// A memberAdvice is advice that concerns only some members.
type memberAdvice struct {
	error
	ids []string
}

func (a memberAdvice) Unwrap() error { return a.error }

// AdviceAbout marks advice as concerning the given members. It does not change the text.
func AdviceAbout(advice error, ids ...string) error { return memberAdvice{advice, ids} }

// IsAdviceAbout reports whether AdviceAbout has marked advice, or an error that it wraps, with the member.
func IsAdviceAbout(advice error, id string) bool {
	a, ok := errors.AsType[memberAdvice](advice)
	return ok && slices.Contains(a.ids, id)
}

// describeUnusableStandbys says why none of a data centre's standbys can take over now. It returns "" if one can.
func (p *rolePlanner) describeUnusableStandbys(centre string) string {
	const maxListed = 3
	var reasons []string
	for i, m := range p.Members {
		if p.isOwner(i) || m.DataCenter != centre {
			continue
		}
		if p.isFitStandby(i) && !p.next[i].Leaving {
			return ""
		}
		reasons = append(reasons, m.ID+p.describeUnusableStandby(i))
	}
	if len(reasons) > maxListed {
		reasons = append(reasons[:maxListed], "and more")
	}
	return strings.Join(reasons, "; ")
}

// describeUnusableStandby returns the words that follow the ID of a standby that cannot take over.
func (p *rolePlanner) describeUnusableStandby(member int) string {
	switch m := p.members[member]; {
	case m.Unfit != "":
		return ": " + m.Unfit
	case !m.Answered:
		return " does not answer"
	case p.next[member].Leaving:
		return " is leaving"
	case m.Stop != 0:
		return " is shutting down"
	case m.Weight == 0:
		return " is a proxy"
	case p.lacksVolume(member):
		return " declares no volume"
	}
	return fmt.Sprintf(" needs disk space for %d MB", p.megabytesNeeded(member))
}

// megabytesNeeded returns the free space that a standby in the member's data centre needs to take over.
func (p *rolePlanner) megabytesNeeded(member int) int64 {
	return 2*p.ownerBytes[p.Members[member].DataCenter]/1e6 + 1
}
