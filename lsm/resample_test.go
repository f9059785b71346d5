package lsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

func TestRareWritesCauseFewSamples(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, prepare := range map[string]func(*documentTree){
		"plain":           func(*documentTree) {},
		"one large value": func(d *documentTree) { d.put(documents, 1<<20, 0) },
		"expiring": func(d *documentTree) {
			for i := range documents {
				d.put(i, documentBytes, time.Duration(i+1)*time.Minute)
			}
		},
	} {
		runWithDocuments(t, name, func(t *testing.T, d *documentTree) {
			prepare(d)
			require.NoError(t, d.Compact(t.Context()))
			d.overwrite(100, 100, 0)
			require.NoError(t, d.Flush())
			time.Sleep(10 * time.Minute)
			d.bytesRead.Store(0)
			d.overwrite(30, 1, time.Minute)
			const samples, readsPerSample = 5, 2
			require.Less(t, uint64(d.bytesRead.Load()), samples*readsPerSample*d.Metrics().TableBytes)
		})
	}
}

func TestFewLargeValuesAreFreedUnderRareWrites(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const values, size = 16, 1 << 20
	for _, how := range []string{"deleted", "shrunk", "expired"} {
		runWithDocuments(t, how, func(t *testing.T, d *documentTree) {
			for i := range values {
				d.put(documents+i, size, map[string]time.Duration{"expired": 10 * time.Minute}[how])
			}
			require.NoError(t, d.Compact(t.Context()))
			d.overwrite(9, 1, time.Minute)
			require.Greater(t, d.relativeSize(), 5.0)
			for i := range values {
				switch how {
				case "deleted":
					require.NoError(t, d.Delete(key(documents+i)))
				case "shrunk":
					d.put(documents+i, 1, 0)
				}
			}
			d.overwrite(4, 1, time.Minute)
			require.Less(t, d.relativeSize(), 1.6)
		})
	}
}

// TestFullVolumeCausesSample fills the volume from outside. No write follows, since puts are refused, but less garbage
// is now worth a compaction.
func TestFullVolumeCausesSample(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	runWithDocuments(t, "deleted", func(t *testing.T, d *documentTree) {
		require.NoError(t, d.Compact(t.Context()))
		time.Sleep(10 * time.Minute)
		_, slack := d.checkSpaceNow()
		required := d.space.freeBytesWithHeadroom() - slack
		d.disk.SetCapacity(d.disk.Used() + required + documents*documentBytes/8)
		for i := range documents / 6 {
			require.NoError(t, d.Delete(key(i)))
		}
		time.Sleep(time.Minute)
		require.Greater(t, d.relativeSize(), 1.0)

		_, slack = d.checkSpaceNow()
		require.Positive(t, slack)
		d.disk.SetCapacity(d.disk.Used() + d.space.freeBytes() - slack - 1)
		time.Sleep(time.Minute)
		require.False(t, d.space.refusingPuts.Load())
		require.Less(t, d.relativeSize(), 1.0)
	})
}
