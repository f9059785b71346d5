package settings

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestUnexpandedDirectoryIsRefusedUnlessItHoldsData(t *testing.T) {
	for _, dir := range []string{
		`"/data"`, `'/data'`, `/mnt/"shop"`, "“/data”", "$HOME/shop", "/mnt/${NAME}", "/mnt/n-$(POD)", "%APPDATA%/shop", "%h/shop",
		"/mnt/{{ name }}", "/data\r", "/data ", " /data", "\ufeff/data", "/data # the volume", "~/shop",
	} {
		for _, flag := range []string{"dir", "cold-dir", "restore-from"} {
			disk := vfs.NewMem(1)
			require.ErrorContains(t, CheckDirectory(disk, flag, dir), "write the whole path", "%s %q", flag, dir)
			require.NoError(t, disk.MkdirAll(dir+"/data/tables"))
			require.NoError(t, CheckDirectory(disk, flag, dir), "%s %q", flag, dir)
		}
	}
}

func TestOrdinaryDirectoriesAreAccepted(t *testing.T) {
	for _, dir := range []string{"", "data", "/my data/ann's", `\\nas\c$\shop`, "/mnt/100%", "./~/shop", "/données/#1"} {
		require.NoError(t, CheckDirectory(vfs.NewMem(1), "dir", dir), dir)
	}
	for _, url := range []string{"file:///mnt/caf%C3%A9%20shop", "s3://bucket/shop?region=a"} {
		require.NoError(t, CheckDirectory(vfs.NewMem(1), "archive", url), url)
	}
}
