package owner_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

func listed(uncontested bool) owner.WatchScanReply {
	record := replica.KeyRecord{Key: []byte("k"), Record: replica.Record{Dot: vclock.Dot{Stamp: 7, Actor: 1}, Value: []byte("v")}}
	return owner.WatchScanReply{ScanReply: replica.ScanReply{Reply: replica.Reply{Status: replica.OK}, More: true, Last: record.Key, Records: []replica.KeyRecord{record}}, Uncontested: uncontested}
}

func TestListedIsAPageAndOneByte(t *testing.T) {
	for last, uncontested := range []bool{false, true} {
		p := listed(uncontested)
		page := p.ScanReply.Append(nil)
		require.Equal(t, append(page, byte(last)), p.Append(nil))
		got, err := owner.DecodeWatchScanReply(p.Append(nil))
		require.NoError(t, err)
		require.Equal(t, uncontested, got.Uncontested)
		require.Equal(t, p.Records, got.Records)
		for _, bad := range [][]byte{nil, page, append(page, 2)} {
			_, err := owner.DecodeWatchScanReply(bad)
			require.ErrorIs(t, err, replica.ErrMalformed)
		}
	}
}

func FuzzDecodeListed(f *testing.F) {
	for _, p := range []owner.WatchScanReply{listed(false), listed(true)} {
		f.Add(p.Append(nil))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := owner.DecodeWatchScanReply(b)
		if err != nil || p.Status != replica.OK {
			return
		}
		again, err := owner.DecodeWatchScanReply(p.Append(nil))
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}
