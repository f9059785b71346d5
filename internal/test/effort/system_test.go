//go:build system || invariants

package effort

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// If the build information lacked the tag, CI would silently skip the slow tests.
func TestSystemTagIsDetected(t *testing.T) {
	require.True(t, hasSystemTag())
}
