//go:build (system || invariants) && unix

package upgrade

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// A build is the program in testdata/node, built with one version of the module.
type build struct {
	bin     string
	version string // a released version, or "" for the working tree
}

// root is the directory of this module.
const root = "../../.."

func buildPresent(t *testing.T) build {
	t.Helper()
	return build{bin: launch.BuildAgainstSource(t, "testdata/node", root, rollingFiles...)}
}

func buildReleased(t *testing.T, version string, files ...string) build {
	t.Helper()
	return build{bin: launch.BuildAgainstRelease(t, "testdata/node", version, files...), version: version}
}

// skipUnlessThorough skips a test that builds released versions, which takes minutes.
func skipUnlessThorough(t *testing.T) {
	t.Helper()
	if !effort.IsThoroughRun() {
		t.Skip("it builds released versions; runs with KVTEST_SIZE=full, without -race and the tag invariants")
	}
}
