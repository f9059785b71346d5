package s3_test

import (
	"context"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3"
	"example.com/kvstore/contrib/s3/s3test"
	"example.com/kvstore/kvtest"
)

func open(t *testing.T, url string) *s3.Bucket {
	b, err := s3.Open(url)
	require.NoError(t, err)
	return b
}

func TestRealServer(t *testing.T) {
	url := s3test.Start(t)
	kvtest.CheckBucket(t, open(t, url), 1010)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := open(t, url).List(cancelled, "")
	require.Error(t, err, "a listing that was cut short is not empty")
	_, err = open(t, strings.Replace(url, "//test/", "//mistyped/", 1)).List(t.Context(), "")
	require.Error(t, err, "a bucket that does not exist is not empty")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
	_, err = open(t, url).List(t.Context(), "")
	require.ErrorContains(t, err, "signature")
}

func setKeys(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
}

func TestBadAnswersAreNoData(t *testing.T) {
	setKeys(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Last-Modified", "Mon, 02 Jan 2006 15:04:05 GMT")
		if strings.HasSuffix(r.URL.Path, "broken") {
			w.Header().Set("Content-Length", "100")
		}
		w.Write([]byte("<html>a page of some proxy</html>"))
	}))
	defer server.Close()
	b := open(t, "s3://test/a?endpoint="+server.Listener.Addr().String())
	_, err := b.Get(t.Context(), "broken", 0, 100)
	require.ErrorContains(t, err, "unexpected EOF")
	require.NotErrorIs(t, err, fs.ErrNotExist)
	_, err = b.Get(t.Context(), "whole", 5, 5)
	require.ErrorContains(t, err, "ignores the range")
	_, err = b.List(t.Context(), "")
	require.ErrorContains(t, err, "not a listing of this bucket")
}

func TestOnlyS3SaysThatAnObjectIsMissing(t *testing.T) {
	setKeys(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "missing") {
			http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
			return
		}
		http.NotFound(w, r)
	}))
	defer server.Close()
	b := open(t, "s3://test/a?endpoint="+server.URL)
	_, err := b.Get(t.Context(), "missing", 0, 100)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.NoError(t, b.Delete(t.Context(), "missing"))

	_, err = b.Get(t.Context(), "sound", 0, 100)
	require.ErrorContains(t, err, "does not come from S3")
	require.NotErrorIs(t, err, fs.ErrNotExist)
	require.ErrorContains(t, b.Delete(t.Context(), "sound"), "does not come from S3")
}

func TestBadURLs(t *testing.T) {
	setKeys(t)
	for _, url := range []string{"", "test/a", "s3:///a", "s3://127.0.0.1:9000/test", "s3://id:hunter2@test/a", "s3://test/a?endpont=127.0.0.1:1",
		"s3://test/a?endpoint=", "s3://test/a?endpoint=ftp://127.0.0.1:1", "s3://test/a?endpoint=http://127.0.0.1:1/test", "s3://test/a?region=a;endpoint=b"} {
		_, err := s3.Open(url)
		require.ErrorIs(t, err, kvstore.ErrInvalid, url)
		require.NotContains(t, err.Error(), "hunter2")
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	_, err := s3.Open("s3://test/a?endpoint=127.0.0.1:1")
	require.ErrorContains(t, err, "AWS_ACCESS_KEY_ID")
}
