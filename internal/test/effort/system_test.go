package effort

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// builtWithSystemTag is set by tagged_test.go.
var builtWithSystemTag bool

// If the build information lacked the tag, CI would silently skip the slow tests.
func TestSystemTagIsDetected(t *testing.T) {
	require.Equal(t, builtWithSystemTag, hasSystemTag())
}
