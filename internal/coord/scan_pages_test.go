package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// TestScanAdvances: a page of a scan that ends where it began, or beyond its range, is
// no page.
func TestScanAdvances(t *testing.T) {
	token := ring.Token("key")
	require.True(t, pageMakesProgress(&replica.ScanRequest{Lo: token, Hi: token}, []byte("key")))
	require.False(t, pageMakesProgress(&replica.ScanRequest{Lo: token, Hi: token, After: []byte("key")}, []byte("key")))
	require.False(t, pageMakesProgress(&replica.ScanRequest{Lo: token + 1, Hi: token + 9}, []byte("key")))
	require.False(t, pageMakesProgress(&replica.ScanRequest{Hi: token - 1}, []byte("key")))
}
