package s3_test

import (
	"bytes"
	"context"
	"crypto/md5"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3"
	"example.com/kvstore/kvtest"
)

// A provider is a fake S3 server behind a proxy.
type provider struct {
	// adjust, if not nil, changes the headers of the answers to uploads and downloads, and the request.
	adjust func(http.Header, *http.Request)
	// list, if not nil, answers listings.
	list func(w io.Writer, r *http.Request, objects map[string][]byte)

	mu       sync.Mutex
	objects  map[string][]byte
	requests int
	// page answers in place of S3, once S3 has answered pageAfter more requests.
	page      http.HandlerFunc
	pageAfter int
}

// buckets starts the server, and returns a bucket from each constructor.
func (p *provider) buckets(t *testing.T) map[string]*s3.Bucket {
	setKeys(t)
	p.objects = map[string][]byte{}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	client, err := minio.New(server.Listener.Addr().String(), &minio.Options{Region: "us-east-1", MaxRetries: 1})
	require.NoError(t, err)
	return map[string]*s3.Bucket{"Open": open(t, "s3://test/a?endpoint="+server.URL), "New": s3.New(client, "test", "a")}
}

func (p *provider) showPage(page http.HandlerFunc, after int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.page = page
	p.pageAfter = after
}

func (p *provider) requestCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.requests
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests++
	p.pageAfter--
	if p.page != nil && p.pageAfter < 0 {
		p.page(w, r)
		return
	}
	key := strings.TrimPrefix(r.URL.Path, "/test/")
	setHeaders := func() {
		w.Header().Set("ETag", fmt.Sprintf(`"%x"`, md5.Sum(p.objects[key])))
		w.Header().Set("Content-Type", "application/octet-stream")
		if p.adjust != nil {
			p.adjust(w.Header(), r)
		}
	}
	switch object, found := p.objects[key]; {
	case r.Method == http.MethodPut:
		p.objects[key] = body
		setHeaders()
	case r.Method == http.MethodDelete:
		delete(p.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case key == "" && p.list != nil:
		p.list(w, r, p.objects)
	case key == "":
		p.listLocked(w, r.FormValue("prefix"), max(r.FormValue("start-after"), r.FormValue("continuation-token")))
	case found:
		setHeaders()
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(object))
	default:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	}
}

// listLocked answers with one key per page.
func (p *provider) listLocked(w io.Writer, prefix, after string) {
	fmt.Fprint(w, "<ListBucketResult><Name>test</Name>")
	for _, key := range slices.Sorted(maps.Keys(p.objects)) {
		if strings.HasPrefix(key, prefix) && key > after {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size></Contents>", key, len(p.objects[key]))
			fmt.Fprintf(w, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", key)
			break
		}
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

// proxyPages returns the ways in which a proxy answers in place of S3.
func proxyPages() map[string]http.HandlerFunc {
	pages := map[string]http.HandlerFunc{}
	for name, page := range map[string]struct{ contentType, body string }{
		"HTML":  {"text/html", "<!DOCTYPE html><html><body>Back soon<br></body></html>"},
		"XHTML": {"application/xhtml+xml", `<?xml version="1.0"?><html xmlns="http://www.w3.org/1999/xhtml"><body>Back soon</body></html>`},
		"text":  {"text/plain", "Back soon"},
		"empty": {"application/octet-stream", ""},
	} {
		withStatus := func(status int) http.HandlerFunc {
			return func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", page.contentType)
				w.WriteHeader(status)
				io.WriteString(w, page.body)
			}
		}
		pages[name] = withStatus(http.StatusOK)
		pages[name+" with 404"] = withStatus(http.StatusNotFound)
		pages[name+" from a file"] = func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", page.contentType)
			w.Header().Set("ETag", fmt.Sprintf(`"%x"`, md5.Sum([]byte(page.body))))
			http.ServeContent(w, r, "", time.Now(), strings.NewReader(page.body))
		}
		pages[name+" from a file without ranges"] = func(w http.ResponseWriter, r *http.Request) {
			r.Header.Del("Range")
			pages[name+" from a file"](w, r)
		}
	}
	return pages
}

func TestProxyPagesCountForNothing(t *testing.T) {
	ctx := t.Context()
	data := bytes.Repeat([]byte("data"), 100)
	p := new(provider)
	for constructor, b := range p.buckets(t) {
		p.showPage(nil, 0)
		require.NoError(t, b.Put(ctx, "", nil), "a folder marker makes a listing need a second page")
		require.NoError(t, b.Put(ctx, "old", data))
		calls := map[string]func() error{
			"Put":               func() error { return b.Put(ctx, "new", data) },
			"Delete":            func() error { return b.Delete(ctx, "old") },
			"Get":               func() error { return errOf(b.Get(ctx, "old", 0, 400)) },
			"Get within":        func() error { return errOf(b.Get(ctx, "old", 2, 4)) },
			"Get past the page": func() error { return errOf(b.Get(ctx, "old", 300, 4)) },
			"List":              func() error { return errOf(b.List(ctx, "")) },
			"List after a name": func() error { return errOf(b.List(ctx, "a")) },
		}
		for pageName, page := range proxyPages() {
			for callName, call := range calls {
				p.showPage(page, 0)
				err := call()
				assert.Error(t, err, "%s, %s, %s", constructor, pageName, callName)
				assert.NotErrorIs(t, err, fs.ErrNotExist, "%s, %s, %s", constructor, pageName, callName)
				// S3 is back in time for the request that confirms the answer.
				p.showPage(func(w http.ResponseWriter, r *http.Request) {
					p.page = nil
					page(w, r)
				}, 0)
				assert.Error(t, call(), "%s, %s once, %s", constructor, pageName, callName)
			}
			p.showPage(page, 1)
			assert.Error(t, calls["List"](), "%s, %s as the second page of a listing", constructor, pageName)
		}
	}
}

func errOf[T any](_ T, err error) error { return err }

func TestProvidersDiffer(t *testing.T) {
	for name, adjust := range map[string]func(http.Header, *http.Request){
		"plain":        nil,
		"encrypted":    func(h http.Header, _ *http.Request) { h.Set("ETag", `"0123456789abcdef0123456789abcdef"`) },
		"no ETag":      func(h http.Header, _ *http.Request) { h.Del("ETag") },
		"another type": func(h http.Header, _ *http.Request) { h.Set("Content-Type", "text/plain") },
		"200 for a whole object": func(_ http.Header, r *http.Request) {
			if r.Header.Get("Range") == fmt.Sprint("bytes=0-", 5<<20-1) {
				r.Header.Del("Range")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, b := range (&provider{adjust: adjust}).buckets(t) {
				kvtest.CheckBucket(t, b, 3)
			}
		})
	}
}

func TestUsualAnswersNeedNoSecondRequest(t *testing.T) {
	withKMS := func(h http.Header, _ *http.Request) {
		h.Set("ETag", `"0123456789abcdef0123456789abcdef"`)
		h.Set("X-Amz-Server-Side-Encryption", "aws:kms")
	}
	for _, p := range []*provider{{}, {adjust: withKMS}} {
		b := p.buckets(t)["Open"]
		require.NoError(t, b.Put(t.Context(), "object", []byte("data")))
		require.NoError(t, errOf(b.Get(t.Context(), "object", 0, 100)))
		require.NoError(t, errOf(b.List(t.Context(), "object")))
		require.NoError(t, b.Delete(t.Context(), "object"))
		require.Equal(t, 4, p.requestCount())
	}
}

func TestListEndsWithItsContext(t *testing.T) {
	p := new(provider)
	b := p.buckets(t)["Open"]
	ctx, cancel := context.WithCancel(t.Context())
	p.showPage(func(http.ResponseWriter, *http.Request) {
		cancel()
		<-t.Context().Done()
	}, 0)
	require.ErrorIs(t, errOf(b.List(ctx, "")), context.Canceled)
}

func TestShutdownFailsBehindAMaintenancePage(t *testing.T) {
	p := new(provider)
	archive := &kvstore.Archive{Bucket: p.buckets(t)["Open"], Keys: [][]byte{bytes.Repeat([]byte("k"), 32)}}
	db, err := kvstore.Open(t.TempDir(), &kvstore.Options{Archive: archive, Partitions: 4, MemoryBytes: 16 << 20})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, errOf(db.Put(t.Context(), "first", nil)))
	written := time.Now()
	require.Eventually(t, func() bool {
		status, err := db.Status(t.Context())
		return err == nil && status.Archive.RestorableUntil.After(written)
	}, time.Minute, 20*time.Millisecond)

	p.showPage(proxyPages()["HTML from a file"], 0)
	require.NoError(t, errOf(db.Put(t.Context(), "last", nil)))
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.ErrorContains(t, db.Shutdown(ctx), "its last writes may not be in the archive")
}
