package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCertificateNameOfNewcomer(t *testing.T) {
	s := newSeedList([]string{"srv://other", "dns://first:1", "dns://second:1"}, "", nil)
	s.names[2].mu.addrs = []string{"known:1"}
	require.Equal(t, "second", s.hostnameFor("known:1", true))
	require.Equal(t, "first", s.hostnameFor("new:1", true))
	require.Empty(t, s.hostnameFor("new:1", false))
}
