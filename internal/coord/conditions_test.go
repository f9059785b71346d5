package coord

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func TestConditionShortcutAgreesWithTheFullCheck(t *testing.T) {
	now := func() time.Time { return time.UnixMilli(100) }
	dot := vclock.Dot{Stamp: 5, Actor: 1}
	writes := make([]Write, 3)
	writes[0].IfAbsent = true
	writes[1].IfUnchanged = true
	writes[1].Seen = PlainVersion(dot)
	writes[2].IfUnchanged = true
	writes[2].Seen = PlainVersion(paxos.WriteIDForBallot(128))
	for _, value := range []vclock.Sibling{{}, {Tombstone: true}, {Deadline: 100}, {Deadline: 101}} {
		value.Dot = dot
		prepared := paxos.PrepareResult{Ballot: 128, Set: vclock.Plain(value)}
		for _, set := range []vclock.Set{prepared.Set, prepared.BuildNoOpRecord()} {
			record := replica.FromSet(set)
			for i := range writes {
				if conditionClearlyHolds(&writes[i], &record, now) {
					require.NoError(t, checkCondition(&writes[i], set, siblings.LiveValues(set, now())), "%d: %v", i, set)
				}
			}
		}
	}
}
