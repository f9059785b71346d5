package s3

import (
	"crypto/fips140"
	"os"
	"os/exec"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"
)

func TestCallersClientInStrictFIPSMode(t *testing.T) {
	if !fips140.Enforced() {
		// The mode can be chosen only when a process starts.
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "GODEBUG=fips140=only")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	for cause, creds := range map[string]*credentials.Credentials{
		"too short": credentials.NewStaticV4("id", "short", ""),
		"Version 2": credentials.NewStaticV2("id", "a secret that is long enough", ""),
	} {
		client, err := minio.New("127.0.0.1:1", &minio.Options{Creds: creds, Region: "local"})
		require.NoError(t, err)
		b := New(client, "backups", "")
		_, err = b.List(t.Context(), "")
		require.ErrorContains(t, err, cause)
		_, err = b.Get(t.Context(), "name", 0, 1)
		require.ErrorContains(t, err, cause)
		require.ErrorContains(t, b.Put(t.Context(), "name", nil), cause)
		require.ErrorContains(t, b.Delete(t.Context(), "name"), cause)
	}
}
