package service

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience bounds every wait for something that must happen.
const patience = time.Minute

type setupFunc = func(context.Context, *Service) (http.Handler, error)

// echoPath sets up a handler that answers with the path of the request.
func echoPath(context.Context, *Service) (http.Handler, error) {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "own "+r.URL.Path) }), nil
}

// An instance is a call of Run in the background.
type instance struct {
	t        *testing.T
	url      string
	listener net.Listener
	client   *http.Client
	stop     context.CancelFunc
	done     chan struct{}
	err      error
}

// setEnv gives the test an empty working directory, and sets variables that are given as NAME=value without their prefix.
func setEnv(t *testing.T, variables ...string) {
	t.Chdir(t.TempDir())
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv("KVSTORE_"+name, value)
	}
}

// quiet returns options for a small node that logs nothing.
func quiet() *Options {
	o := &Options{}
	o.Node.Logger = slog.New(slog.DiscardHandler)
	o.Node.Partitions = 4
	o.Node.MemoryBytes = 8 << 20
	return o
}

// launch starts Run on a free port, and returns once that port is open.
func launch(t *testing.T, given *Options, setup setupFunc) *instance {
	ctx, stop := context.WithCancel(context.Background())
	in := &instance{t: t, stop: stop, done: make(chan struct{}), client: &http.Client{Transport: &http.Transport{}}}
	// The second place is for the listener of launchOnPipes.
	listening := make(chan net.Listener, 2)
	o := *given
	o.Server = func(s *http.Server) {
		if given.Server != nil {
			given.Server(s)
		}
		s.Addr = "127.0.0.1:0"
		base := s.BaseContext
		s.BaseContext = func(l net.Listener) context.Context {
			listening <- l
			return base(l)
		}
	}
	go func() {
		defer close(in.done)
		in.err = Run(ctx, &o, setup)
	}()
	t.Cleanup(func() {
		stop()
		in.wait()
		in.client.CloseIdleConnections()
	})
	select {
	case in.listener = <-listening:
		in.url = "http://" + in.listener.Addr().String()
	case <-in.done:
	}
	return in
}

// withAdminPort sets a free address for the admin port, and returns a function that gives an instance for that port.
func withAdminPort(t *testing.T, o *Options) func(*instance) *instance {
	var logged logBuffer
	o.AdminAddr = "127.0.0.1:0"
	o.Node.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	announcement := regexp.MustCompile(`console" http=(\S+)\n`)
	return func(in *instance) *instance {
		require.Eventually(t, func() bool { return announcement.MatchString(logged.String()) }, patience, time.Millisecond)
		scheme, _, _ := strings.Cut(in.url, ":")
		return &instance{t: t, client: in.client, url: scheme + "://" + announcement.FindStringSubmatch(logged.String())[1]}
	}
}

// launchReady is like launch, but waits until /readyz passes.
func launchReady(t *testing.T, o *Options, setup setupFunc) *instance {
	in := launch(t, o, setup)
	in.await("/readyz", http.StatusOK)
	return in
}

// inVirtualTime runs a test that measures a stop, so that a busy machine cannot change the result. The test must use
// launchOnPipes, and send no signal.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	// Package signal starts its goroutines at its first use, and they must not belong to the bubble.
	_, release := signal.NotifyContext(t.Context(), os.Interrupt)
	release()
	synctest.Test(t, test)
}

// launchOnPipes is like launchReady, but the server never accepts on its port, since that would stop virtual time.
func launchOnPipes(t *testing.T, given *Options, setup setupFunc) *instance {
	pipes := &pipeListener{conns: make(chan net.Conn)}
	pipes.open, pipes.close = context.WithCancel(context.Background())
	o := *given
	o.Server = func(s *http.Server) {
		base := s.BaseContext
		s.BaseContext = func(l net.Listener) context.Context {
			if l != pipes {
				// This returns only when the server has closed both listeners.
				s.Serve(pipes)
			}
			return base(l)
		}
	}
	in := launch(t, &o, setup)
	in.client.Transport = &http.Transport{DialContext: pipes.dial}
	in.await("/readyz", http.StatusOK)
	return in
}

// A pipeListener accepts connections in memory.
type pipeListener struct {
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.close()
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// wait returns the result of Run.
func (in *instance) wait() error {
	receive(in.t, in.done)
	return in.err
}

// get returns the status and body of a response, or 0 and the reason why there is none.
func (in *instance) get(path, token string) (int, string) {
	r, err := http.NewRequest(http.MethodGet, in.url+path, nil)
	if err != nil {
		return 0, err.Error()
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := in.client.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(body)
}

// expect requires a status for a path, and returns the body.
func (in *instance) expect(path, token string, want int) string {
	in.t.Helper()
	status, body := in.get(path, token)
	require.Equal(in.t, want, status, "%s: %s", path, body)
	return body
}

func (in *instance) await(path string, want int) {
	in.t.Helper()
	require.Eventually(in.t, func() bool {
		status, _ := in.get(path, "")
		return status == want
	}, patience, 5*time.Millisecond, "%s never answered %d", path, want)
}

func receive[T any](t *testing.T, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(patience):
		t.Fatal("the wait timed out")
	}
	return value
}

// occupyPort returns the address of a listener that never answers.
func occupyPort(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

// A logBuffer collects the lines of a logger.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
