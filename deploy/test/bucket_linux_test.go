//go:build system || invariants

package test

import (
	"bytes"
	"encoding/xml"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A bucket is a fake S3 server. It checks no signatures, and records which addresses modify it.
type bucket struct {
	endpoint string

	mu      sync.Mutex
	objects map[string][]byte
	writers map[string]bool // by address
}

func newBucket(t *testing.T, n *network) *bucket {
	listener, err := net.Listen("tcp", n.gateway()+":0")
	require.NoError(t, err)
	b := &bucket{endpoint: "http://" + listener.Addr().String(), objects: map[string][]byte{}, writers: map[string]bool{}}
	server := &http.Server{Handler: b}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return b
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name, key, _ := strings.Cut(r.URL.Path[1:], "/")
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.Method == "PUT" || r.Method == "DELETE" {
		addr, _, _ := net.SplitHostPort(r.RemoteAddr)
		b.writers[addr] = true
	}
	switch object, found := b.objects[key]; {
	case r.Method == "PUT":
		b.objects[key] = body
	case r.Method == "DELETE":
		delete(b.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case key == "":
		b.listLocked(w, name, r.FormValue("prefix"), r.FormValue("start-after"))
	case found:
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(object))
	default:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	}
}

// listLocked answers with all keys in one page.
func (b *bucket) listLocked(w io.Writer, name, prefix, after string) {
	type object struct{ Key string }
	type ListBucketResult struct {
		Name     string
		Contents []object
	}
	list := ListBucketResult{Name: name}
	for _, key := range slices.Sorted(maps.Keys(b.objects)) {
		if strings.HasPrefix(key, prefix) && key > after {
			list.Contents = append(list.Contents, object{key})
		}
	}
	_ = xml.NewEncoder(w).Encode(list) // The client may have gone.
}

func (b *bucket) wasChangedBy(addr string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.writers[addr]
}
