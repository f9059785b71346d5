package names

import (
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSoleAddress(t *testing.T) {
	for list, want := range map[string]string{
		"127.0.0.1 ::1 fe80::1 169.254.0.2 192.0.2.7": "192.0.2.7",
		"2001:db8::1 192.0.2.7":                       "192.0.2.7",
		"127.0.0.1 2001:db8::1":                       "2001:db8::1",
		"192.0.2.7 192.0.2.8":                         "",
		"127.0.0.1":                                   "",
	} {
		var addrs []net.Addr
		for _, ip := range strings.Fields(list) {
			addrs = append(addrs, &net.IPNet{IP: net.ParseIP(ip)})
		}
		got, err := soleAddress(addrs)
		require.Equal(t, want, got, list)
		require.Equal(t, want == "", err != nil, list)
	}
}
