package activity

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/report"
	"example.com/kvstore/ring"
)

func TestHotKeyAmongAMillionAndThenAtLowTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := NewHotKeys()
		for i := range 1_000_000 {
			h.RecordAccess(strconv.Itoa(i), false)
			if i%100 == 0 {
				h.RecordAccess("hot", true)
				time.Sleep(time.Millisecond)
			}
		}
		require.InEpsilon(t, 1000, h.Rates(AllowedKeyPrefixes{""})[ring.Token("hot")].WritesPerSecond, 0.15)
		for range 120 {
			h.RecordAccess("rare", false)
			time.Sleep(time.Second)
		}
		rates := h.Rates(AllowedKeyPrefixes{""})
		require.Len(t, rates, 1)
		require.EqualValues(t, 1, rates[ring.Token("rare")].ReadsPerSecond)
	})
}

func TestMemoryIsFixed(t *testing.T) {
	h := NewHotKeys()
	key := group.Key("g", strings.Repeat("k", 60_000))
	require.Zero(t, testing.AllocsPerRun(100, func() { h.RecordAccess(key, false) }))
	require.True(t, h.Rates(AllowedKeyPrefixes{"g"})[ring.Token(key)].Truncated)
	require.Empty(t, h.Rates(AllowedKeyPrefixes{"f", "gg", "k"}))
	const maxCallBytes = unsafe.Sizeof(report.SlowCall{}) + 3*report.MaxNameBytes
	require.Less(t, int(unsafe.Sizeof(*h)+unsafe.Sizeof(WaitLog{})+2*maxLoggedCalls*maxCallBytes), 1_000_000)
}

func TestQuickFailuresDoNotDisplaceSlowCalls(t *testing.T) {
	var log SlowLog
	var now time.Time
	log.Add(report.SlowCall{Time: now, Seconds: 1})
	for range 1000 {
		log.Add(report.SlowCall{Time: now.Add(time.Second), Error: "overloaded"})
	}
	latest := LatestCalls(log.Recent(now, nil), 20)
	require.Len(t, latest, 20)
	require.EqualValues(t, 1, latest[0].Seconds)
	require.Empty(t, log.Recent(now.Add(2*maxCallAge), nil))
}

func TestFloodOmitsOnlyItsOwnFailure(t *testing.T) {
	var log SlowLog
	var now time.Time
	for range maxLoggedCalls {
		require.False(t, log.IsFloodedWith("put", "overloaded", 0, now))
		log.Add(report.SlowCall{Time: now, Call: "put", Error: "overloaded"})
	}
	require.True(t, log.IsFloodedWith("put", "overloaded", 0, now))
	require.False(t, log.IsFloodedWith("put", "overloaded", time.Second, now), "slow calls have their own buffer")
	require.False(t, log.IsFloodedWith("get", "overloaded", 0, now))
	require.False(t, log.IsFloodedWith("put", "clock skew", 0, now))
	require.False(t, log.IsFloodedWith("put", "overloaded", 0, now.Add(floodPeriod)))

	log.Add(report.SlowCall{Time: now, Call: "put", Error: "clock skew"})
	require.True(t, log.IsFloodedWith("put", "clock skew", 0, now), "a second flood is omitted too")
	require.True(t, log.IsFloodedWith("put", "overloaded", 0, now))
}

func BenchmarkCount(b *testing.B) {
	h := NewHotKeys()
	for b.Loop() {
		h.RecordAccess("user/123456789", false)
	}
}

func TestScannedPrefixIsShownOnlyToItsReaders(t *testing.T) {
	readable := NewAllowedKeyPrefixes("cart/")
	for prefix, allowed := range map[string]bool{"cart/": true, "cart/7": true, "car": false, "user/7": false, "": false} {
		require.Equal(t, allowed, readable.Allows(DisplayNameOfScan(prefix)), prefix)
	}
}

func TestRepeatedPageIsANewScan(t *testing.T) {
	var scans PausedScans
	scans.Pause("cart/", 10, 20, ScanTotal{Took: time.Second})
	_, continues := scans.Resume("cart/", 10)
	require.False(t, continues)
	total, continues := scans.Resume("cart/", 20)
	require.True(t, continues)
	require.Equal(t, time.Second, total.Took)
}
