// The tests replace the system's root CAs with their own. Only this setting allows that on every system.
//
//go:debug x509usefallbackroots=1

package transport

import (
	"crypto/x509"
	"testing"

	"go.uber.org/goleak"
)

// public is a CA among the system roots, like a public web CA.
var public *authority

func TestMain(m *testing.M) {
	public = newAuthority(nil)
	x509.SetFallbackRoots(public.pool)
	goleak.VerifyTestMain(m)
}
