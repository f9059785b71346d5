package secret

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWhiteSpaceAroundASecretDoesNotCount(t *testing.T) {
	require.True(t, Matches("a b", "a b\r\n"))
	require.True(t, Matches(" new\n", "old", "new"))
	require.False(t, Matches("ab", "a b"))
	require.False(t, Matches("", "", "old"))
	require.False(t, Matches("", "\n"))
	require.False(t, Matches("\n", "old", ""))
}
