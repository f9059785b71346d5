package effort

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
)

// builtWithSystemTag is set by tagged_test.go.
var builtWithSystemTag bool

// If the build information lacked the tag, CI would silently skip the slow tests.
func TestSystemTagIsDetected(t *testing.T) {
	require.Equal(t, builtWithSystemTag, hasTag("system") || hasTag("invariants"))
	require.Equal(t, invariants.Enabled, invariantsAtInit)
}
