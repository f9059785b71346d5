package s3_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/contrib/s3"
	"example.com/kvstore/kvtest"
)

func TestAbandonedRequestsEnd(t *testing.T) {
	p := new(provider)
	for constructor, b := range p.buckets(t) {
		for name, call := range map[string]func(context.Context) error{
			"List":   func(ctx context.Context) error { return errOf(b.List(ctx, "")) },
			"Get":    func(ctx context.Context) error { return errOf(b.Get(ctx, "object", 0, 100)) },
			"Put":    func(ctx context.Context) error { return b.Put(ctx, "object", []byte("data")) },
			"Delete": func(ctx context.Context) error { return b.Delete(ctx, "object") },
		} {
			t.Run(constructor+"/"+name, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				ended := make(chan struct{})
				p.showPage(func(w http.ResponseWriter, r *http.Request) {
					io.WriteString(w, "<ListBucketResult>")
					w.(http.Flusher).Flush()
					cancel()
					select {
					case <-r.Context().Done():
						close(ended)
					case <-t.Context().Done():
					}
				}, 0)
				require.Error(t, call(ctx))
				select {
				case <-ended:
				case <-time.After(30 * time.Second):
					t.Fatal("the connection is still open")
				}
			})
		}
	}
}

type handlerTransport http.HandlerFunc

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h(w, r)
	return w.Result(), nil
}

func TestListKeepsTheSettingsOfTheClient(t *testing.T) {
	for lookup, want := range map[minio.BucketLookupType]string{
		minio.BucketLookupPath: "s3.invalid/test/",
		minio.BucketLookupDNS:  "test.s3.invalid/",
	} {
		var last *http.Request
		server := func(w http.ResponseWriter, r *http.Request) {
			last = r
			switch {
			case r.URL.Query().Has("location"):
				http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			case !strings.Contains(r.Header.Get("Authorization"), "/elsewhere/"):
				http.Error(w, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>elsewhere</Region></Error>", http.StatusBadRequest)
			default:
				io.WriteString(w, "<ListBucketResult><Name>test</Name></ListBucketResult>")
			}
		}
		client, err := minio.New("s3.invalid", &minio.Options{
			Creds: credentials.NewStaticV4("id", "secret", "token"), BucketLookup: lookup, Transport: handlerTransport(server),
		})
		require.NoError(t, err)
		require.NoError(t, errOf(s3.New(client, "test", "a").List(t.Context(), "")))
		require.Equal(t, want, last.URL.Host+last.URL.Path)
		require.Contains(t, last.Header.Get("Authorization"), "Credential=id/")
		require.Equal(t, "token", last.Header.Get("X-Amz-Security-Token"))
	}
}

// listInPages returns a function for provider.list that sorts by compare, and starts after the given parameters.
func listInPages(size int, compare func(a, b string) int, parameters ...string) func(io.Writer, *http.Request, map[string][]byte) {
	return func(w io.Writer, r *http.Request, objects map[string][]byte) {
		after := ""
		for _, name := range parameters {
			after = cmp.Or(after, r.FormValue(name))
		}
		keys := slices.DeleteFunc(slices.SortedFunc(maps.Keys(objects), compare), func(key string) bool {
			return !strings.HasPrefix(key, r.FormValue("prefix")) || (after != "" && compare(key, after) <= 0)
		})
		fmt.Fprint(w, "<ListBucketResult><Name>test</Name>")
		if len(keys) > size {
			keys = keys[:size]
			fmt.Fprintf(w, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", keys[size-1])
		}
		for _, key := range keys {
			fmt.Fprintf(w, "<Contents><Key>%s</Key></Contents>", key)
		}
		fmt.Fprint(w, "</ListBucketResult>")
	}
}

func TestServerThatIgnoresTheStartOfAListing(t *testing.T) {
	p := &provider{list: listInPages(2, strings.Compare, "continuation-token")}
	kvtest.CheckBucket(t, p.buckets(t)["Open"], 7)
}

func TestUnsortedServerIsReportedAndStillRead(t *testing.T) {
	reverse := func(a, b string) int { return strings.Compare(b, a) }
	for _, pageSize := range []int{1, 2, 1000} {
		t.Run(fmt.Sprint(pageSize), func(t *testing.T) {
			ctx := t.Context()
			p := &provider{list: listInPages(pageSize, reverse, "continuation-token", "start-after")}
			b := p.buckets(t)["Open"]
			db, err := kvstore.Open("", &kvstore.Options{Partitions: 4, MemoryBytes: 16 << 20,
				Archive: &kvstore.Archive{Bucket: b, Unencrypted: true, Every: 10 * time.Millisecond}})
			require.NoError(t, err)
			defer db.Close()
			require.NoError(t, db.Ready(ctx))
			require.Eventually(t, func() bool {
				status, err := db.Status(ctx)
				return err == nil && strings.Contains(status.Archive.Fault, "out of order") && !status.Archive.RestorableUntil.IsZero()
			}, time.Minute, 20*time.Millisecond)
			require.NoError(t, errOf(db.Put(ctx, "key", nil)))
			require.NoError(t, db.Close())

			a, err := backup.Open(ctx, b, nil)
			require.NoError(t, err)
			require.NoError(t, errOf(a.At(time.Time{}).Get(ctx, "key")))
			require.ErrorContains(t, errOf(a.Check(ctx)), "unusable for archiving")
		})
	}
}
