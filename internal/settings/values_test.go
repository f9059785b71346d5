package settings

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/filename"
)

func TestSize(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "4096": 4096, "7b": 7, "64MiB": 64 << 20, "1.5GB": 1.5e9, "2 k": 2000, "512Mi": 512 << 20, "4GiB": 4 << 30} {
		got, err := ParseSize[int64](text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "-1", "1,5GB", "MiB", "1.2.3", "1iB", "8EiB", "1e3"} {
		_, err := ParseSize[int64](text)
		require.ErrorContains(t, err, "such as", text)
	}
}

func TestDirectory(t *testing.T) {
	const refused = ""
	for _, c := range []struct{ url, unix, windows string }{
		{"file:///mnt/my%20archive", "/mnt/my archive", "/mnt/my archive"},
		{"file://localhost/mnt/archive", "/mnt/archive", "/mnt/archive"},
		{"file:///C:/kv", "/C:/kv", "C:/kv"},
		{"file://C:/kv", refused, "C:/kv"},
		{`file://C:\My Files\kv/archive`, refused, "C:/My Files/kv/archive"},
		{`file:///mnt/a\b`, `/mnt/a\b`, "/mnt/a/b"},
		{"file://nas/share/kv", refused, "//nas/share/kv"},
		{"file:////nas/share/kv", "//nas/share/kv", "//nas/share/kv"},
		{`file://\\nas\share/kv`, refused, "//nas/share/kv"},
		{"file://archive", refused, refused},
		{"file://./archive", refused, refused},
		{"file://../archive", refused, refused},
		{"file://archive/", refused, refused},
		{"file://nas:445/share", refused, refused},
		{"file://me:secret@nas/share", refused, refused},
		{"file:///kv?a=b", refused, refused},
		{`C:\kv`, refused, refused},
	} {
		for system, want := range map[filename.Syntax]string{filename.Unix: c.unix, filename.Windows: c.windows} {
			got, err := parseDirectoryURL(system, c.url)
			require.Equal(t, want, got, c.url)
			require.Equal(t, want == refused, err != nil, c.url)
		}
	}
	_, err := parseDirectoryURL(filename.Windows, "file://archive")
	require.ErrorContains(t, err, "file:///C:/DIR")
}
