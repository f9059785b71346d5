package main

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJSONValues(t *testing.T) {
	for size := 64; size < 1100; size++ {
		w := workload{JSON: true, ValueBytes: size}
		value := make([]byte, size)
		scratch := make([]byte, size)
		w.generateValue(value, 7, uint64(size))
		require.True(t, json.Valid(value), "%s", value)
		require.True(t, w.validValue(value, 7, scratch))
		require.False(t, w.validValue(value, 8, scratch))
		value[size/2]++
		require.False(t, w.validValue(value, 7, scratch))
	}
}
