package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

func FuzzSharedBatch(f *testing.F) {
	seed := SharedBatch{Shares: []BatchShare{{To: 2}, {To: 3}}, Batch: Batch{To: 1}}
	for i := range 9 {
		seed.Records = append(seed.Records, KeyRecord{Key: []byte{byte(i)}, Record: Record{Dot: vclock.Dot{Stamp: 1, Actor: 1}}})
		seed.Shares[i/7].Add(i)
	}
	require.Equal(f, Batch{To: 3, Records: seed.Records[7:]}, seed.Shares[1].Of(&seed.Batch))
	f.Add(seed.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		d, err := DecodeSharedBatch(b)
		if err != nil {
			return
		}
		again, err := DecodeSharedBatch(d.Append(nil))
		require.NoError(t, err)
		require.Equal(t, d, again)
		for _, s := range d.Shares {
			require.Subset(t, d.Records, s.Of(&d.Batch).Records)
		}
	})
}
