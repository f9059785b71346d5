package main

import (
	"crypto/fips140"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/contrib/s3"
)

// TestStrictFIPSMode is in this module because it is the only one that imports the store, Redis and S3.
func TestStrictFIPSMode(t *testing.T) {
	if !fips140.Enforced() {
		// The mode is fixed when a process starts.
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = []string{"GODEBUG=fips140=only", "HOME=" + t.TempDir(), "TMPDIR=" + os.TempDir(), "PATH=" + os.Getenv("PATH"),
			"SYSTEMROOT=" + os.Getenv("SYSTEMROOT")}
		output, err := child.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return
	}
	archive := func(key string) *kvstore.Archive {
		return &kvstore.Archive{Bucket: kvstore.DirBucket(t.TempDir()), Keys: [][]byte{[]byte(key)}}
	}

	t.Run("nodes and clients work", func(t *testing.T) {
		for _, token := range []string{"", secretText} {
			db := openNodeWith(t, kvstore.Options{ClientToken: token, Archive: archive(secretText)})
			c, err := client.Dial(t.Context(), []string{db.Addr()}, &client.Options{Token: token, Timeout: patience})
			require.NoError(t, err)
			_, err = c.Put(t.Context(), "a", []byte("1"))
			require.NoError(t, err)
			require.NoError(t, c.Close())
			require.NoError(t, db.Close())
		}
	})

	t.Run("short secrets are refused", func(t *testing.T) {
		for _, o := range []kvstore.Options{
			{ClientToken: "short", Listen: "127.0.0.1:0"},
			{AdminToken: "short", Listen: "127.0.0.1:0"},
			{ClusterKey: []byte(secretText), SecondClusterKey: []byte("short" + strings.Repeat(" ", 16)), Listen: "127.0.0.1:0"},
			{Grants: []kvstore.Grant{{Name: "shop", Tokens: []string{"short"}}}},
			{Archive: archive("short" + strings.Repeat(" ", 32))},
		} {
			_, err := kvstore.Open(t.TempDir(), &o)
			require.ErrorIs(t, err, kvstore.ErrInvalid)
			require.ErrorContains(t, err, "fips140=only")
		}
		db := openNodeWith(t, kvstore.Options{})
		_, err := client.Dial(t.Context(), []string{db.Addr()}, &client.Options{Token: "short"})
		require.ErrorContains(t, err, "fips140=only")
	})

	t.Run("scripts work", func(t *testing.T) {
		server, err := resp.Listen("127.0.0.1:0", openNodeWith(t, kvstore.Options{}), nil)
		require.NoError(t, err)
		defer server.Close()
		conn, err := net.Dial("tcp", server.Addr())
		require.NoError(t, err)
		defer conn.Close()
		require.NoError(t, conn.SetDeadline(time.Now().Add(patience)))
		_, err = io.WriteString(conn, "EVAL \"return redis.sha1hex('')\" 0\r\nQUIT\r\n")
		require.NoError(t, err)
		replies, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.Contains(t, string(replies), "da39a3ee5e6b4b0d3255bfef95601890afd80709")
	})

	t.Run("S3", func(t *testing.T) {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("ETag", `"0cc175b9c0f1b6a831c399e269772661"`) // the MD5 of "a"
		}))
		defer server.Close()
		url := "s3://test/a?endpoint=" + server.URL
		put := func() error {
			bucket, err := s3.Open(url)
			if err != nil {
				return err
			}
			return bucket.Put(t.Context(), "name", []byte("a"))
		}
		list := func() error {
			bucket, err := s3.Open(url)
			require.NoError(t, err)
			_, err = bucket.List(t.Context(), "")
			return err
		}
		file := filepath.Join(t.TempDir(), "credentials")
		t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
		const keys = "aws_access_key_id = id\naws_secret_access_key = short\n"
		for _, profile := range []string{keys, "role_arn = arn:role\nsource_profile = base\n[base]\n" + keys} {
			require.NoError(t, os.WriteFile(file, []byte("[default]\n"+profile), 0o600))
			require.ErrorContains(t, list(), "fips140=only")
		}
		t.Setenv("AWS_ACCESS_KEY_ID", "id")
		t.Setenv("AWS_SECRET_ACCESS_KEY", "short")
		require.ErrorContains(t, put(), "fips140=only")
		t.Setenv("AWS_SECRET_ACCESS_KEY", "0123456789")
		require.NoError(t, put())
	})
}
