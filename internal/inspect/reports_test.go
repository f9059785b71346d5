package inspect

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
)

func FuzzReportMessages(f *testing.F) {
	f.Add([]byte(`{"Kind":"usage","Reader":["a",{"base64":"/w=="}],"Usage":{"Prefix":"a/"},"Partitions":[0,7]}`))
	f.Add([]byte(`{"Partitions":[3,-1]}`))
	f.Add(append(make([]byte, 33), `{"HotKeys":{"1":{"key":{"base64":"?"}}}}`...))
	f.Fuzz(func(t *testing.T, b []byte) {
		_, _ = cluster.DecodeJSONReply[reportReply](b)
		q, err := decodeReportRequest(b)
		if err != nil {
			return
		}
		require.True(t, slices.IsSorted(append([]int{0}, q.Partitions...)))
		b, err = json.Marshal(q)
		require.NoError(t, err)
		again, err := decodeReportRequest(b)
		require.NoError(t, err)
		require.True(t, slices.Equal(q.Reader, again.Reader))
	})
}
