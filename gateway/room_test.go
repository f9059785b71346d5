package gateway

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// A stalled caller takes nothing of its answer until it is told to.
type stalled struct {
	*httptest.ResponseRecorder
	begun  *atomic.Int64
	goOn   <-chan struct{}
	waited bool
}

func (s *stalled) Write(b []byte) (int, error) {
	if !s.waited {
		s.waited = true
		s.begun.Add(1)
		<-s.goOn
	}
	return s.ResponseRecorder.Write(b)
}

// TestSlowCallersTakeTurns: however many ask for large values, few have theirs at a time, all
// get them in the end, and small values pass. Some of the keys are at other nodes.
func TestSlowCallersTakeTurns(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const callers, keys, size, limit = 12, 4, 128 << 10, 512 << 10
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 5}, func(cl *kvtest.Cluster) {
		cl.Settle()
		h := Handler(cl.Node(0).DB(), &Options{MaxBufferedBytes: limit}).(*handler)
		c, value := caller{cl.T, h}, strings.Repeat("v", size)
		for i := range keys {
			c.want(204, fmt.Sprintf("PUT /kv/%d?level=all", i), value)
		}
		for i := range size / 4000 {
			c.want(204, "POST /sets/s", fmt.Sprintf(`{"add":["%4000d"]}`, i))
		}
		c.want(204, "PUT /kv/small", "v")
		for line, body := range map[string]string{
			"GET /kv/0": "", "GET /kv/1?format=json&level=all": "", "GET /sets/s": "", "GET /scan": "", "POST /batch/get": `{"keys":["0","1","small","2","3"]}`,
		} {
			want := c.want(200, line, body).Body.Bytes()
			var begun, whole atomic.Int64
			var wg sync.WaitGroup
			goOn := make(chan struct{})
			for range callers {
				wg.Go(func() {
					method, target, _ := strings.Cut(line, " ")
					w := &stalled{ResponseRecorder: httptest.NewRecorder(), begun: &begun, goOn: goOn}
					h.ServeHTTP(w, httptest.NewRequest(method, target, strings.NewReader(body)))
					if w.Code == http.StatusOK && bytes.Equal(want, w.Body.Bytes()) {
						whole.Add(1)
					}
				})
			}
			time.Sleep(time.Second) // virtual
			synctest.Wait()
			atOnce, small := begun.Load(), httptest.NewRecorder()
			h.ServeHTTP(small, httptest.NewRequest("GET", "/kv/small", nil))
			close(goOn)
			wg.Wait()
			require.Less(cl.T, atOnce, int64(callers*2/3), line)
			require.Equal(cl.T, "v", small.Body.String())
			require.EqualValues(cl.T, callers, whole.Load(), line)
			require.Zero(cl.T, h.buffered.Load())
		}
	})
}

func TestReadWithoutRoomEndsAtItsDeadline(t *testing.T) {
	db := open(t, nil)
	for _, kv := range []kvstore.KV{db, struct{ kvstore.KV }{db}} {
		h := Handler(kv, &Options{MaxBufferedBytes: 1 << 20}).(*handler)
		c := caller{t, h}
		c.want(204, "PUT /kv/k", strings.Repeat("v", 100_000))
		require.True(t, h.buffered.TryAcquire(1<<20))
		c.want(503, "GET /kv/k?timeout=50ms", "")
		c.want(503, "POST /batch/get?timeout=50ms", `{"keys":["k","k"]}`)
		h.buffered.Free(1 << 20)
		require.Len(t, c.items(200, "POST /batch/get", `{"keys":["k","k"]}`), 2)
		require.Zero(t, h.buffered.Load())
	}
}
