package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCertificateNameOfNewcomer(t *testing.T) {
	s := newSeedList([]string{"srv://other", "dns://first:1", "dns://second:1"}, "", nil)
	s.names[2].mu.addrs = []string{"known:1"}
	require.Equal(t, "second", s.tlsServerNameFor("known:1", true))
	require.Equal(t, "first", s.tlsServerNameFor("new:1", true))
	require.Empty(t, s.tlsServerNameFor("new:1", false))
}
