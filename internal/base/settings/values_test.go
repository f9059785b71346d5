package settings

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSize(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "4096": 4096, "7b": 7, "64MiB": 64 << 20, "1.5GB": 1.5e9, "2 k": 2000, "512Mi": 512 << 20} {
		got, err := Size[int64](text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "-1", "1,5GB", "MiB", "1.2.3", "1iB", "8EiB", "1e3"} {
		_, err := Size[int64](text)
		require.ErrorContains(t, err, "such as", text)
	}
}
