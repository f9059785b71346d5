package filename

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"
)

// Package path finds the places below and above a portable name that Windows would find.
func TestNamesOfWindows(t *testing.T) {
	for _, c := range []struct{ given, below, above string }{
		{`N:\kv\archive`, `N:\kv\archive\x`, `N:\kv`},
		{`N:/kv\archive`, `N:\kv\archive\x`, `N:\kv`},
		{`N:\kv\`, `N:\kv\x`, `N:\`},
		{`N:\..\kv`, `N:\kv\x`, `N:\`},
		{`\\nas\share\app\data`, `\\nas\share\app\data\x`, `\\nas\share\app`},
		{`//nas/share/app`, `\\nas\share\app\x`, `\\nas\share\`},
		{`\\nas\share\..\app`, `\\nas\share\app\x`, `\\nas\share\`},
		{`\\?\C:\kv`, `\\?\C:\kv\x`, `\\?\C:\`},
		{`\\?\UNC\nas\share\kv`, `\\?\UNC\nas\share\kv\x`, `\\?\UNC\nas\share\`},
		{`\kv\archive`, `\kv\archive\x`, `\kv`},
		{`..\copies\n1`, `..\copies\n1\x`, `..\copies`},
		{`N:kv\archive`, `N:kv\archive\x`, `N:kv`},
	} {
		name := Windows.ToPortable(c.given)
		require.Equal(t, c.below, Windows.ToNative(path.Join(name, "x")), c.given)
		require.Equal(t, c.above, Windows.ToNative(path.Dir(name)), c.given)
		require.Equal(t, name, Windows.ToPortable(name), c.given)
		require.False(t, Windows.IsVolume(name), c.given)
	}
}

func TestVolumesOfWindows(t *testing.T) {
	for given, root := range map[string]string{`N:\`: `N:\`, `//nas/share`: `\\nas\share\`, `\\nas\share\`: `\\nas\share\`} {
		name := path.Clean(Windows.ToPortable(given))
		require.True(t, Windows.IsVolume(name), given)
		require.Equal(t, root, Windows.ToNative(name), given)
	}
	require.Equal(t, `N:.\x`, Windows.ToNative(path.Join(Windows.ToPortable("N:"), "x")), "a bare drive is its working directory")
	require.Empty(t, Windows.ToPortable(""))
	require.False(t, Windows.IsVolume(""))
}

func TestNamesOfUnixStay(t *testing.T) {
	for _, name := range []string{"", "N:", `a\b`, "//a/b", "/a/../b/"} {
		require.Equal(t, name, Unix.ToPortable(name))
		require.Equal(t, name, Unix.ToNative(name))
		require.False(t, Unix.IsVolume(name))
	}
}
