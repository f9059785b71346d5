//go:build unix

package service

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/gateway"
)

const childFileLimit = 256

// TestChild is the program that startChild runs.
func TestChild(t *testing.T) {
	if os.Getenv("SERVICE_TEST_CHILD") == "" {
		t.Skip("only startChild runs this")
	}
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: childFileLimit, Max: childFileLimit}))
	o := quiet()
	o.Addr = "127.0.0.1:0"
	o.Node.Logger = nil
	// Only a connection that the service closes on purpose may end during a test.
	o.Server = func(s *http.Server) { s.ReadHeaderTimeout = time.Hour }
	require.NoError(t, Run(t.Context(), o, func(ctx context.Context, s *Service) (http.Handler, error) {
		return gateway.Handler(s.DB, nil), nil
	}))
}

// startChild runs a service with a gateway in a process of its own. It returns the pipe of its log too.
func startChild(t *testing.T) (*exec.Cmd, *instance, io.Closer) {
	self, err := os.Executable()
	require.NoError(t, err)
	child := exec.CommandContext(t.Context(), self, "-test.run=^TestChild$")
	child.Dir = t.TempDir()
	child.Env = append(os.Environ(), "SERVICE_TEST_CHILD=1")
	pipe, err := child.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	t.Cleanup(func() { child.Wait() })
	line, err := bufio.NewReader(pipe).ReadString('\n')
	require.NoError(t, err)
	_, addr, found := strings.Cut(line, "http=")
	require.True(t, found, line)
	client := &http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	in := &instance{t: t, url: "http://" + strings.Fields(addr)[0], client: client}
	in.await("/readyz", http.StatusOK)
	return child, in, pipe
}

// send opens a connection, and writes request to it.
func (in *instance) send(request string) net.Conn {
	conn, err := net.Dial("tcp", strings.TrimPrefix(in.url, "http://"))
	require.NoError(in.t, err)
	in.t.Cleanup(func() { conn.Close() })
	require.NoError(in.t, conn.SetDeadline(time.Now().Add(patience)))
	_, err = io.WriteString(conn, request)
	require.NoError(in.t, err)
	return conn
}

func TestStopSurvivesTheReaderOfTheLog(t *testing.T) {
	child, _, pipe := startChild(t)
	require.NoError(t, pipe.Close())
	require.NoError(t, child.Process.Signal(os.Interrupt))
	require.NoError(t, child.Wait())
}

func TestIdleConnectionsLeaveDescriptors(t *testing.T) {
	_, in, _ := startChild(t)
	for range childFileLimit {
		in.send("")
		conn := in.send("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
		_, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
	}
	in.expect("/readyz", "", http.StatusOK)
}

func TestConnectionsStayWhileDescriptorsAreFree(t *testing.T) {
	_, in, _ := startChild(t)
	var pool []net.Conn
	for range childFileLimit / 2 {
		pool = append(pool, in.send(""))
	}
	// Connections are accepted in order, so this answer shows that the server has seen the whole pool.
	in.expect("/readyz", "", http.StatusOK)
	for range 2 {
		for _, conn := range pool {
			_, err := io.WriteString(conn, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
			require.NoError(t, err)
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
		}
	}
}

// A proxy such as nginx speaks HTTP/1.0, in which only a reset shows that a response is incomplete.
func TestCutScanEndsWithAnError(t *testing.T) {
	child, in, _ := startChild(t)
	scan := func() io.Reader {
		conn := in.send("GET /scan?prefix= HTTP/1.0\r\nHost: localhost\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, response.StatusCode)
		return response.Body
	}
	// The values together exceed the buffers of the sockets.
	const keys = 48
	for i := range keys {
		r, err := http.NewRequest(http.MethodPut, in.url+"/kv/"+strings.Repeat("k", i+1), strings.NewReader(strings.Repeat("v", 512<<10)))
		require.NoError(t, err)
		response, err := in.client.Do(r)
		require.NoError(t, err)
		response.Body.Close()
		require.Less(t, response.StatusCode, 300)
	}
	complete, err := io.ReadAll(scan())
	require.NoError(t, err)
	require.Equal(t, keys, strings.Count(string(complete), "\n"))

	cut := scan()
	require.NoError(t, child.Process.Kill())
	require.Error(t, child.Wait())
	_, err = io.Copy(io.Discard, cut)
	require.ErrorIs(t, err, syscall.ECONNRESET)
}
