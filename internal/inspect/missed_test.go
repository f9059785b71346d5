package inspect

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// parseOwners reads one letter per owner: behind, complete or unavailable. A capital means that the node was apart from it.
func parseOwners(letters string) (owners []otherOwner) {
	states := map[rune]ownerState{'b': ownerBehind, 'c': ownerComplete, 'u': ownerUnavailable}
	for i, letter := range strings.ToLower(letters) {
		owners = append(owners, otherOwner{state: states[letter], wasApart: rune(letters[i]) != letter})
	}
	return owners
}

func TestToleratesMissedWrites(t *testing.T) {
	for _, test := range []struct {
		name, others                string
		afterOverload, afterAbsence bool
	}{
		{"the only owner", "", true, false},
		{"one of two", "c", false, false},
		{"two of two", "b", true, true},
		{"one of three", "cc", false, false},
		{"two of three", "bc", true, false},
		{"three of three", "bb", true, true},
		{"two of four", "bcc", false, false},
		{"two of five", "bccc", false, false},
		{"three of five", "bbcc", true, false},
		{"four of nine", "bbbccccc", false, false},
		{"five of nine", "bbbbcccc", true, false},
		{"eight of nine", "bbbbbbbc", true, false},
		{"nine of nine", "bbbbbbbb", true, true},
		{"the others are too busy to reply", "uu", true, false},
		{"one is down, and one is complete", "uc", true, false},
		{"one is down, and one is behind", "ub", true, false},
		{"apart from the complete one", "bC", false, false},
		{"apart from a silent one", "bU", false, false},
		{"apart from one that is behind", "Bc", true, false},
	} {
		others := parseOwners(test.others)
		require.Equal(t, test.afterOverload, toleratesMissedWrites(false, others), test.name)
		require.Equal(t, test.afterAbsence, toleratesMissedWrites(true, others), "%s, after an absence", test.name)
	}
}

// sampleOf returns a sample of a node with two other owners, in the state that the words describe.
func sampleOf(at time.Time, words string) contactSample {
	has := func(word string) bool { return strings.Contains(words, word) }
	s := contactSample{at: at, isStarting: has("starting"), wasPaused: has("paused"), isBehind: has("behind"), receivesHints: has("hints")}
	s.contacts = []contact{{uid: 1, isUp: true, boot: 1}, {uid: 2, isUp: true, boot: 1}}
	switch {
	case has("alone"):
		s.contacts = []contact{{uid: 1}, {uid: 2}}
	case has("down"):
		s.contacts[0] = contact{uid: 1}
	case has("dialing"):
		s.contacts[0].boot = 0
	case has("restarted"):
		s.contacts[0].boot = 2
	}
	if has("damaged") {
		s.damages = 1
	}
	if has("probed") {
		s.polledAt = at.Add(-time.Millisecond)
	}
	if has("stale") {
		s.polledAt = at.Add(-time.Minute)
	}
	return s
}

func TestAbsenceTracker(t *testing.T) {
	for _, test := range []struct {
		name string
		// samples are 5 s apart, and follow one of a healthy cluster.
		samples           string
		wasAway, wasApart bool
	}{
		{"an overload", "behind, behind", false, false},
		{"a pause", "paused, behind", true, false},
		{"lost data", "damaged, behind", true, false},
		{"lost data counts once", "damaged, damaged probed, damaged behind", false, false},
		{"cut off", "alone, behind", true, true},
		{"cut off during an overload", "behind, behind alone, behind", true, false},
		{"a probe ends an absence", "paused, probed, behind", false, false},
		{"a probe finds missed writes", "paused, probed behind", true, false},
		{"a probe from before the absence", "paused, stale", true, false},
		{"a probe while cut off", "alone, alone probed", true, true},
		{"a short calm", "paused, calm, calm, behind", true, false},
		{"a long calm", "paused, calm, calm, calm, behind", false, false},
		{"a slow start is no calm", "paused, starting, starting, starting, calm", true, false},
		{"a long repair", "paused, behind, behind, behind, behind, calm", true, false},
		{"a long handoff", "paused, hints, hints, hints, hints", true, false},
		{"an overload while an owner is down", "down, down behind, down behind, down behind", false, false},
		{"an owner may be returning", "down, down behind", false, true},
		{"an owner returns", "down, behind", false, true},
		{"an owner is redialed", "down, dialing, behind", false, true},
		{"its repair requests arrive first", "down, down behind, behind", false, true},
		{"an owner returns during an overload", "down behind, down behind, behind", false, false},
		{"an owner restarts", "down, restarted behind", false, false},
		{"a probe after an owner's return", "down, calm, probed, behind", false, false},
	} {
		var tracker absenceTracker
		var wasAway bool
		var apart []uint64
		at := time.Unix(1e9, 0)
		for words := range strings.SplitSeq("calm,"+test.samples, ",") {
			at = at.Add(5 * time.Second)
			wasAway, apart = tracker.observe(sampleOf(at, words))
		}
		require.Equal(t, test.wasAway, wasAway, test.name)
		require.Equal(t, test.wasApart, len(apart) > 0, test.name)
	}
}
