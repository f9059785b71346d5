// The tests put their own authority in the place of the system's, which only this setting allows on all systems.
//
//go:debug x509usefallbackroots=1

package transport

import (
	"crypto/x509"
	"testing"

	"go.uber.org/goleak"
)

// public is an authority that this machine trusts, as it does those of the web.
var public *authority

func TestMain(m *testing.M) {
	public = newAuthority(nil)
	x509.SetFallbackRoots(public.pool)
	goleak.VerifyTestMain(m)
}
