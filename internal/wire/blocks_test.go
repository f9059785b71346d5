package wire

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSmallResultsShareAllocationsButNotBytes(t *testing.T) {
	sent := Reply{Results: []Result{{Item: Item{Found: true}}}}
	for size := 1; size <= maxPackedBytes+1; size++ {
		value := bytes.Repeat([]byte{byte(size)}, size)
		sent.Results = append(sent.Results, Result{Item: Item{Key: string(value), Value: value, Found: true}})
	}
	message := sent.Append(nil)
	var got Reply
	var err error
	allocations := testing.AllocsPerRun(10, func() { got, err = DecodeReply(message) })
	require.NoError(t, err)
	require.Less(t, int(allocations), len(sent.Results)/4)

	clear(message)
	for i, result := range got.Results {
		value := result.Item.Value
		require.Equal(t, sent.Results[i].Item.Value, value)
		clear(value[:cap(value)])
		require.Equal(t, sent.Results[i].Item.Key, result.Item.Key)
	}
}
