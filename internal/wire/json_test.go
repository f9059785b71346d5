package wire

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecodeJSONPassesOverNumbersThatAreTooLarge(t *testing.T) {
	type progress struct{ Bytes, Total int }
	var got progress
	require.NoError(t, DecodeJSON([]byte(`{"Bytes": 100000000000000000000, "Total": 7}`), &got))
	require.Equal(t, progress{Total: 7}, got)

	for _, malformed := range []string{`{"Bytes": "7"}`, `{"Bytes": 1.5}`, `{"Bytes": 7`} {
		require.Error(t, DecodeJSON([]byte(malformed), &got), malformed)
	}
}
