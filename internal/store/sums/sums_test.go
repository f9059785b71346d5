package sums_test

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"example.com/kvstore/internal/store/sums"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func sumOf(r *replica.KeyRecord, secret [16]byte) sums.Sum {
	return sums.NewRecordHasher(secret).Sum(r, new([sums.Bytes]byte))
}

// An owner has a table of one partition.
type owner struct {
	*sums.ChecksumTable
	closed uint64
}

func newOwner(width uint64) *owner {
	o := &owner{}
	o.ChecksumTable = sums.NewChecksumTable(1, width, func(int) replica.Horizon { return replica.Horizon{Closed: o.closed} })
	return o
}

func (o *owner) log(stamp, closed uint64) {
	o.closed = closed
	o.Add([]sums.RecordSum{{Stamp: stamp, Sum: sumOfWrite(stamp)}})
}

func sumOfWrite(stamp uint64) sums.Sum {
	r := replica.KeyRecord{Key: []byte("key"), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: 1}}}
	return sumOf(&r, [16]byte{})
}

// TestSum: it tells writes apart, and one write from two copies of it. Values play no part.
func TestSum(t *testing.T) {
	record := func(key string, stamp, actor uint64, causal bool, value string) *replica.KeyRecord {
		return &replica.KeyRecord{Key: []byte(key), Record: replica.Record{Dot: vclock.Dot{Stamp: stamp, Actor: actor}, Causal: causal, Value: []byte(value)}}
	}
	withSibling := func(stamp uint64, value string) *replica.KeyRecord {
		sibling := vclock.Sibling{Dot: vclock.Dot{Stamp: stamp, Actor: 1}, Value: []byte(value)}
		set := vclock.Set{History: vclock.History{V: []vclock.Dot{{Stamp: 2, Actor: 1}}}, Siblings: []vclock.Sibling{sibling}}
		return &replica.KeyRecord{Key: []byte("a"), Record: replica.FromSet(set)}
	}
	var secret [16]byte
	require.Equal(t, sumOf(withSibling(1, "x"), secret), sumOf(withSibling(1, "y"), secret))
	one := sumOf(record("a", 1, 1, false, "x"), secret)
	require.Equal(t, one, sumOf(record("a", 1, 1, false, ""), secret))
	all := []sums.Sum{{}, one, one.Plus(one), sumOf(record("a", 1, 1, false, "x"), [16]byte{1}),
		sumOf(record("a\x00", 1, 1, false, "x"), secret), sumOf(record("b", 1, 1, false, "x"), secret), sumOf(record("a", 2, 1, false, "x"), secret), sumOf(record("a", 1, 2, false, "x"), secret),
		sumOf(withSibling(1, "x"), secret), sumOf(withSibling(2, "x"), secret)}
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
		whole, lacking := newOwner(width), newOwner(width)
		for i, s := range stamps {
			whole.log(s, stamp.Draw(t, "closed timestamp"))
			if i != missed {
				lacking.log(s, stamp.Draw(t, "other closed timestamp"))
			}
			if rapid.IntRange(0, 20).Draw(t, "drop") == 0 {
				whole.Buckets(0).DropUpTo(horizon)
			}
			require.LessOrEqual(t, len(*whole.Buckets(0)), 8)
		}
		if s := stamps[missed]; horizon < s && s <= upTo {
			require.NotEqual(t, whole.Buckets(0).SumBetween(horizon, upTo, width), lacking.Buckets(0).SumBetween(horizon, upTo, width))
		}
	})
}

// TestSlotsOfLongRound: however long a round takes, what is written meanwhile stays out of its sum,
// and what it has proven stays out of the next one.
func TestSlotsOfLongRound(t *testing.T) {
	const width, closed = 10, 499
	for _, last := range []uint64{520, 5000} {
		t.Run(fmt.Sprint(last), func(t *testing.T) {
			o := newOwner(width)
			var before, after sums.Sum
			for s := uint64(1); s <= last; s++ {
				if s <= closed {
					before = before.Plus(sumOfWrite(s))
				} else {
					after = after.Plus(sumOfWrite(s))
				}
				if s < 520 {
					o.log(s, 0)
				} else {
					o.log(s, closed)
				}
			}
			slots := o.Buckets(0)
			require.Equal(t, before, slots.SumBetween(0, closed, width))
			slots.DropUpTo(closed)
			require.Equal(t, after, slots.SumBetween(closed, last, width))
			slots.DropUpTo(last)
			require.Nil(t, *slots)
		})
	}
}

// TestBase: an unknown sum is not the sum of nothing, and each horizon counts for its own partition.
func TestBase(t *testing.T) {
	all := []sums.Sum{{}, sums.InitialPartitionChecksum(1, 0, 0), sums.InitialPartitionChecksum(2, 0, 0), sums.InitialPartitionChecksum(1, 1, 0), sums.InitialPartitionChecksum(1, 0, 1),
		sums.InitialPartitionChecksum(1, 5, 0).Plus(sums.InitialPartitionChecksum(2, 6, 0)), sums.InitialPartitionChecksum(1, 6, 0).Plus(sums.InitialPartitionChecksum(2, 5, 0))}
	for i, s := range all {
		require.NotContains(t, all[:i], s, "sum %d", i)
	}
}

func TestMinusAndEncoding(t *testing.T) {
	for i := range uint64(100) {
		a, b := sumOfWrite(i), sumOfWrite(i+1)
		require.Equal(t, a, b.Plus(a.Minus(b)))
		require.Equal(t, a, sums.Decode(a.Append(nil)))
	}
}

// TestSumIsCBCMAC pins the checksum, which nodes of different releases must agree on.
func TestSumIsCBCMAC(t *testing.T) {
	secret := [16]byte{1, 2, 3}
	block, err := aes.NewCipher(secret[:])
	require.NoError(t, err)
	for size := range 3 * sums.Bytes {
		r := replica.KeyRecord{Key: bytes.Repeat([]byte{'k'}, size), Record: replica.Record{Dot: vclock.Dot{Stamp: 5, Actor: 7}}}
		var message []byte
		for _, n := range []uint64{5, 7, uint64(size), 0} {
			message = binary.LittleEndian.AppendUint64(message, n)
		}
		message = append(message, r.Key...)
		for len(message)%sums.Bytes != 0 {
			message = append(message, 0)
		}
		cipher.NewCBCEncrypter(block, make([]byte, sums.Bytes)).CryptBlocks(message, message)
		want := sums.Decode(message[len(message)-sums.Bytes:])
		require.Equal(t, want, sums.NewRecordHasher(secret).Sum(&r, new([sums.Bytes]byte)), "a key of %d bytes", size)
	}
}
