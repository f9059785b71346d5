package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/topology"
)

// The owner a has long been dead, and d and e stand by.
func TestWhoReplaces(t *testing.T) {
	for _, c := range []struct {
		name            string
		change          func(m []Member)
		owners, waiting string
	}{
		{"the newest", func(m []Member) { m[3].Uptime = time.Hour }, "bce", ""},
		{"one that is fit", func(m []Member) { m[3].Unfit = "full" }, "bce", ""},
		{"one with room", func(m []Member) { m[1].UsedBytes, m[3].FreeBytes, m[4].FreeBytes = 5, 9, 10 }, "bce", ""},
		{"nobody has room", func(m []Member) { m[1].UsedBytes = 5e6 }, "abc", "with room for 11 MB"},
		{"only one voter misses it", func(m []Member) { m[1].Missed = nil }, "abc", "once most owners have missed it"},
		{"another owner is starting", func(m []Member) { m[1].Ready = false }, "abc", "other owners of its keys"},
		{"one asks for more owners", func(m []Member) { m[1].Policy.Owners = 4 }, "bcd", ""},
		{"all do", func(m []Member) { askFor(m, topology.Policy{Owners: 4}) }, "bcde", ""},
		{"all have dropped the policy", func(m []Member) { askFor(m, topology.Policy{}) }, "abcde", ""},
	} {
		s := founded(t, 2, false)
		s.processes[0] = process{down: true, missed: 2 * replaceAfter}
		members, _ := s.survey()
		c.change(members)
		next, waiting, err := Steer(s.Epoch, members, s.canSpare)
		require.NoError(t, err)
		if next != nil {
			s.Epoch = next
		}
		owners := ""
		for _, st := range s.Standings {
			if st.Goal.Weight > 0 && !st.Lost {
				owners += st.Goal.ID
			}
		}
		require.Equal(t, c.owners, owners, c.name)
		require.Contains(t, fmt.Sprint(waiting), c.waiting, c.name)
	}
}

func askFor(members []Member, p topology.Policy) {
	for i := range members {
		members[i].Policy = p
	}
}

func TestAbsencesOfVotersBeginAgain(t *testing.T) {
	e := founded(t, 1, false).Epoch
	a := Absences{1: 10}.After(1, e, func(i int) bool { return i == 0 || i == 3 })
	require.Equal(t, Absences{1: 11, 4: 1}, a, "a standby has gone")
	require.Equal(t, Absences{1: 1, 2: 1, 4: 2}, a.After(1, e, func(i int) bool { return i != 2 }), "a voter has gone")
}
