package replica_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"example.com/kvstore/merkle"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func sumOfWrite(stamp uint64) replica.Sum {
	r := replica.KeyRecord{Key: []byte("key"), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: 1}}}
	return r.Sum([16]byte{})
}

// TestSum: it tells writes apart, and one write from two copies of it. A plain value plays no part.
func TestSum(t *testing.T) {
	record := func(key string, stamp, actor uint64, causal bool, value string) *replica.KeyRecord {
		return &replica.KeyRecord{Key: []byte(key), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: actor}, Causal: causal, Value: []byte(value)}}
	}
	var secret [16]byte
	one := record("a", 1, 1, false, "x").Sum(secret)
	require.Equal(t, one, record("a", 1, 1, false, "").Sum(secret))
	all := []replica.Sum{{}, one, one.Plus(one), record("a", 1, 1, false, "x").Sum([16]byte{1}),
		record("b", 1, 1, false, "x").Sum(secret), record("a", 2, 1, false, "x").Sum(secret), record("a", 1, 2, false, "x").Sum(secret),
		record("a", 1, 1, true, "x").Sum(secret), record("a", 1, 1, true, "y").Sum(secret)}
	for i, s := range all {
		require.NotContains(t, all[:i], s, "sum %d", i)
	}
}

// TestSlotsMissNothing: whatever was folded and dropped, an owner that lacks one write between the horizon
// and the end of a sum has another sum.
func TestSlotsMissNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		stamp := rapid.Uint64Range(1, 200)
		width, horizon, upTo := rapid.Uint64Range(1, 9).Draw(t, "width"), stamp.Draw(t, "horizon"), stamp.Draw(t, "up to")
		stamps := rapid.SliceOfN(stamp, 1, 60).Draw(t, "stamps")
		missed := rapid.IntRange(0, len(stamps)-1).Draw(t, "missed")
		var whole, lacking replica.Slots
		for i, s := range stamps {
			whole.Add(s, sumOfWrite(s), width, stamp.Draw(t, "promise"))
			if i != missed {
				lacking.Add(s, sumOfWrite(s), width, stamp.Draw(t, "other promise"))
			}
			if rapid.IntRange(0, 20).Draw(t, "drop") == 0 {
				whole.Drop(horizon)
			}
			require.LessOrEqual(t, len(whole), 8)
		}
		if s := stamps[missed]; horizon < s && s <= upTo {
			require.NotEqual(t, whole.Between(horizon, upTo, width), lacking.Between(horizon, upTo, width))
		}
	})
}

// TestSlotsOfLongRound: however long a round takes, what is written meanwhile stays out of its sum,
// and what it has proven stays out of the next one.
func TestSlotsOfLongRound(t *testing.T) {
	const width, promised = 10, 499
	for _, last := range []uint64{520, 5000} {
		t.Run(fmt.Sprint(last), func(t *testing.T) {
			var slots replica.Slots
			var before, after replica.Sum
			for s := uint64(1); s <= last; s++ {
				if s <= promised {
					before = before.Plus(sumOfWrite(s))
				} else {
					after = after.Plus(sumOfWrite(s))
				}
				if s < 520 {
					slots.Add(s, sumOfWrite(s), width, 0)
				} else {
					slots.Add(s, sumOfWrite(s), width, promised)
				}
			}
			require.Equal(t, before, slots.Between(0, promised, width))
			slots.Drop(promised)
			require.Equal(t, after, slots.Between(promised, last, width))
			slots.Drop(last)
			require.Nil(t, slots)
		})
	}
}

// TestDigestSums: an unknown sum is not the sum of nothing, and horizons count.
func TestDigestSums(t *testing.T) {
	digest := func(sums ...replica.PartitionSum) merkle.Digest { return replica.DigestSums(sums) }
	empty := replica.PartitionSum{Partition: 1, Known: true}
	require.Zero(t, digest(replica.PartitionSum{Partition: 1}))
	all := []merkle.Digest{{}, digest(empty), digest(empty, replica.PartitionSum{Partition: 2, Known: true}),
		digest(replica.PartitionSum{Partition: 2, Known: true}), digest(replica.PartitionSum{Partition: 1, Known: true, Horizon: 1}),
		digest(replica.PartitionSum{Partition: 1, Known: true, Sum: sumOfWrite(1)})}
	for i, d := range all {
		require.NotContains(t, all[:i], d, "digest %d", i)
	}
}
