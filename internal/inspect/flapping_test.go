package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSightings(t *testing.T) {
	sightings := map[rune]sighting{
		'1': {isUp: true, boot: 1},
		'2': {isUp: true, boot: 2},
		'3': {isUp: true, boot: 3},
		'?': {isUp: true},
		'-': {},
		'z': {isUp: true, isSilent: true, boot: 1},
		's': {hasAnnouncedStop: true},
	}
	for checks, want := range map[string][]fault{
		"111":    nil,
		"---1":   nil,
		"1-1":    nil,
		"1??1":   nil,
		"1ss1":   nil,
		"1ss2":   {restarted},
		"1s--2":  {restarted},
		"1--1":   {unreachable},
		"1--?1":  {unreachable},
		"1z1":    {unreachable},
		"12":     {crashed},
		"1---2":  {crashed},
		"1s23":   {restarted, crashed},
		"1--1-2": {unreachable, crashed},
	} {
		var m memberHistory
		var got []fault
		for _, check := range checks {
			if f := m.observe(time.Time{}, sightings[check]); f != noFault {
				got = append(got, f)
			}
		}
		require.Equal(t, want, got, checks)
	}
}

func TestMinutesOfFlapping(t *testing.T) {
	for name, test := range map[string]struct {
		isPresent func(minute int) bool
		want      int
	}{
		"twice":           {func(m int) bool { return m == 1 || m == 3 }, 0},
		"three times":     {func(m int) bool { return m == 1 || m == 3 || m == 5 }, 11},
		"lasting":         {func(int) bool { return true }, 0},
		"every half hour": {func(m int) bool { return m%30 == 0 }, 0},
		"every 20":        {func(m int) bool { return m%20 == 0 && m < 60 }, 11},
		"returning":       {func(m int) bool { return m == 1 || m == 3 || m == 5 || m == 30 }, 22},
	} {
		var log faultLog
		listed := 0
		for second := 0; second < 3*3600; second += 3 {
			now := time.Unix(int64(second), 0)
			var present []memberFault
			if test.isPresent(second / 60) {
				present = []memberFault{{"n1", slowDisk}}
			}
			log.addOnsets(now, present)
			if second%60 == 30 {
				listed += len(log.problems(now, "n0"))
			}
		}
		require.Equal(t, test.want, listed, name)
	}
}

func TestOrderlyRestartsAreListedOnlyIfTheyGoOn(t *testing.T) {
	for _, test := range []struct {
		restarts int
		every    time.Duration
		want     bool
	}{
		{9, time.Minute, false},
		{10, time.Minute, true},
		{20, 5 * time.Second, false},
		{100, 5 * time.Minute, true},
		{100, 10 * time.Minute, false},
	} {
		var log faultLog
		now := time.Unix(0, 0)
		for range test.restarts {
			now = now.Add(test.every)
			log.add(now, memberFault{"n1", restarted})
			log.addOnsets(now, nil)
		}
		require.Equal(t, test.want, log.problems(now, "n0") != nil, "%+v", test)
	}
}
